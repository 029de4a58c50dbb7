import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.IntSummaryStatistics;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/**
 * Lets members join a KIP-848 group one by one. Prints for each the seconds until all members have their share of the partitions.
 *
 * <p>Arguments: bootstrap servers, topic, its partitions, the members at the beginning, and the members that join.
 */
public class Rebalance {
    /** Also the monitor that guards the members' shares. */
    static final List<Member> GROUP = new ArrayList<>();

    public static void main(String[] arguments) throws InterruptedException {
        String bootstrap = arguments[0], topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]), members = Integer.parseInt(arguments[3]), joins = Integer.parseInt(arguments[4]);
        for (int i = 0; i < members + joins; i++) {
            Member member = new Member(bootstrap, topic);
            synchronized (GROUP) {
                GROUP.add(member);
                long began = System.nanoTime();
                member.start();
                while (!isBalanced(partitions)) {
                    GROUP.wait();
                }
                if (i >= members) {
                    System.out.println((System.nanoTime() - began) / 1e9);
                }
            }
        }
        System.exit(0);
    }

    static boolean isBalanced(int partitions) {
        IntSummaryStatistics shares = GROUP.stream().mapToInt(member -> member.share).summaryStatistics();
        return shares.getSum() == partitions && shares.getMax() - shares.getMin() <= 1;
    }

    /** Polls on a thread of its own, as an application does. A rebalance takes three calls of poll(), so their timeout is short. */
    static class Member extends Thread implements ConsumerRebalanceListener {
        final KafkaConsumer<byte[], byte[]> consumer;
        final String topic;
        int share;

        Member(String bootstrap, String topic) {
            Map<String, Object> config =
                    Map.of("bootstrap.servers", bootstrap, "group.id", topic, "group.protocol", "consumer", "enable.auto.commit", false);
            this.consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            this.topic = topic;
        }

        @Override
        public void run() {
            consumer.subscribe(List.of(topic), this);
            while (true) {
                consumer.poll(Duration.ofMillis(20));
            }
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            addToShare(partitions.size());
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            addToShare(-partitions.size());
        }

        void addToShare(int partitions) {
            synchronized (GROUP) {
                share += partitions;
                GROUP.notify();
            }
        }
    }
}
