import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * Arguments: bootstrap servers, topic, timestamp. Prints a line with the earliest, the earliest local and the latest tiered
 * offset of partition 0, and the offset of the timestamp. Then prints the value of each committed record.
 */
public class TierClient {
    public static void main(String[] arguments) throws Exception {
        var partition = new TopicPartition(arguments[1], 0);
        Map<String, Object> config =
            Map.of("bootstrap.servers", arguments[0], "isolation.level", "read_committed", "auto.offset.reset", "none");
        try (var admin = Admin.create(config)) {
            var atTime = OffsetSpec.forTimestamp(Long.parseLong(arguments[2]));
            for (var spec : List.of(OffsetSpec.earliest(), OffsetSpec.earliestLocal(), OffsetSpec.latestTiered(), atTime)) {
                System.out.print(admin.listOffsets(Map.of(partition, spec)).partitionResult(partition).get().offset() + " ");
            }
            System.out.println();
        }
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> System.out.println(record.value()));
            }
        }
    }
}
