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
    static final List<Member> GROUP = new ArrayList<>();

    public static void main(String[] arguments) throws InterruptedException {
        String bootstrap = arguments[0], topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]), members = Integer.parseInt(arguments[3]), joins = Integer.parseInt(arguments[4]);
        for (int i = 0; i < members; i++) {
            Member member = new Member(bootstrap, topic);
            GROUP.add(member);
            member.subscribe();
            // Members that all join simultaneously can starve a small machine until their sessions time out.
            while (member.consumer.groupMetadata().generationId() <= 0) {
                pollAll();
            }
        }
        waitUntilBalanced(partitions);
        for (int i = 0; i < joins; i++) {
            Member member = new Member(bootstrap, topic);
            GROUP.add(member);
            long began = System.nanoTime();
            member.subscribe();
            waitUntilBalanced(partitions);
            System.out.println((System.nanoTime() - began) / 1e9);
        }
        System.exit(0);
    }

    static void pollAll() throws InterruptedException {
        GROUP.forEach(member -> member.consumer.poll(Duration.ZERO));
        Thread.sleep(5);
    }

    static void waitUntilBalanced(int partitions) throws InterruptedException {
        while (true) {
            pollAll();
            IntSummaryStatistics shares = GROUP.stream().mapToInt(member -> member.share).summaryStatistics();
            if (shares.getSum() == partitions && shares.getMax() - shares.getMin() <= 1) {
                return;
            }
        }
    }

    static class Member implements ConsumerRebalanceListener {
        final KafkaConsumer<byte[], byte[]> consumer;
        final String topic;
        int share;

        Member(String bootstrap, String topic) {
            Map<String, Object> config =
                    Map.of("bootstrap.servers", bootstrap, "group.id", topic, "group.protocol", "consumer", "enable.auto.commit", false);
            this.consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            this.topic = topic;
        }

        void subscribe() {
            consumer.subscribe(List.of(topic), this);
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            share += partitions.size();
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            share -= partitions.size();
        }
    }
}
