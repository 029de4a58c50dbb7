import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The Java counterpart of tests/progress/applications.py. Arguments: bootstrap servers, group, transactional id. */
public class ProgressClient {
    static final Duration INTERVAL = Duration.ofMillis(500);

    public static void main(String[] arguments) {
        new Thread(() -> produce(Map.of("bootstrap.servers", arguments[0]))).start();
        new Thread(() -> consume(Map.of("bootstrap.servers", arguments[0], "group.id", arguments[1]))).start();
        transact(Map.of("bootstrap.servers", arguments[0], "transactional.id", arguments[2]));
    }

    static void produce(Map<String, Object> config) {
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        for (int number = 0; ; number++) {
            var value = "Java-produce-" + number;
            producer.send(new ProducerRecord<>("events", value), (metadata, error) -> {
                if (error == null) {
                    System.out.println("produce " + value);
                } else {
                    System.err.println(Instant.now() + " produce: " + error);
                }
            });
            LockSupport.parkNanos(INTERVAL.toNanos());
        }
    }

    static void consume(Map<String, Object> config) {
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("events"));
        while (true) {
            try {
                var records = consumer.poll(INTERVAL);
                consumer.commitSync();
                records.forEach(record -> System.out.println("consume " + record.value()));
            } catch (KafkaException error) {
                System.err.println(Instant.now() + " consume: " + error);
            }
            LockSupport.parkNanos(INTERVAL.toNanos());
        }
    }

    /** Retries after a timeout, as the documentation of commitTransaction asks. */
    static void commit(KafkaProducer<String, String> producer) {
        try {
            producer.commitTransaction();
        } catch (TimeoutException error) {
            System.err.println(Instant.now() + " commit: " + error);
            producer.commitTransaction();
        }
    }

    static void transact(Map<String, Object> config) {
        int number = 0;
        while (true) {
            var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
            try {
                producer.initTransactions();
                while (true) {
                    var value = "Java-transact-" + number++;
                    producer.beginTransaction();
                    for (int partition = 0; partition < 3; partition++) {
                        producer.send(new ProducerRecord<>("Java", partition, null, value));
                    }
                    commit(producer);
                    System.out.println("transact " + value);
                    LockSupport.parkNanos(INTERVAL.toNanos());
                }
            } catch (KafkaException error) {
                // The next producer aborts the transaction.
                System.err.println(Instant.now() + " transact: " + error);
                producer.close(Duration.ZERO);
            }
        }
    }
}
