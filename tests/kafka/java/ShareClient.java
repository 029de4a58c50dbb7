import java.io.FileOutputStream;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.*;

/**
 * Tests share groups with the Java client. It needs version 4.2 or later.
 *
 * <p>{@code ShareClient BOOTSTRAP PREFIX} runs all checks at the same time. Their topics and groups begin with PREFIX.
 *
 * <p>{@code ShareClient BOOTSTRAP --work TOPIC FILE} runs one worker in each acquire mode, until the input ends. The group has the
 * name of the topic. A worker appends each value to FILE before it accepts the record.
 */
public class ShareClient extends JavaClient {
    static final Duration POLL = Duration.ofMillis(50);
    static final Object[] EXPLICIT = {"share.acknowledgement.mode", "explicit"};

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        prefix = args[1];
        List<Check> tasks = prefix.equals("--work")
            ? List.of(() -> work(args[2], args[3], "batch_optimized"), () -> work(args[2], args[3], "record_limit"), ShareClient::awaitEnd)
            : List.of(ShareClient::acknowledgements, ShareClient::renewal, ShareClient::readCommitted, ShareClient::administration);
        CompletionService<Void> running = new ExecutorCompletionService<>(Executors.newCachedThreadPool());
        for (Check task : tasks) running.submit(() -> { task.run(); return null; });
        try {
            for (int n = 0; n < tasks.size(); n++) running.take().get();
        } catch (ExecutionException failed) {
            failed.getCause().printStackTrace(System.out);
            System.exit(1);
        }
        System.exit(0);
    }

    /** Creates a topic, and sets the configs of the group of the same name, which begins at the first record. */
    static String queue(String name, int partitions, String... configs) throws Exception {
        String queue = topic(name, partitions, Map.of());
        configure(queue, "share.auto.offset.reset", "earliest");
        if (configs.length > 0) configure(queue, configs);
        return queue;
    }

    static void configure(String group, String... configs) throws Exception {
        List<AlterConfigOp> changes = new ArrayList<>();
        for (int at = 0; at < configs.length; at += 2)
            changes.add(new AlterConfigOp(new ConfigEntry(configs[at], configs[at + 1]), AlterConfigOp.OpType.SET));
        try (Admin admin = admin()) {
            admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), changes)).all().get();
        }
    }

    static KafkaShareConsumer<byte[], byte[]> worker(String queue, Object... settings) {
        Properties all = with("key.deserializer", BYTES + "Deserializer", "value.deserializer", BYTES + "Deserializer");
        all.putAll(with("group.id", queue, "fetch.max.wait.ms", 100));
        all.putAll(with(settings));
        KafkaShareConsumer<byte[], byte[]> worker = new KafkaShareConsumer<>(all);
        worker.subscribe(List.of(queue));
        return worker;
    }

    /** Polls until there are records. */
    static List<ConsumerRecord<byte[], byte[]>> next(KafkaShareConsumer<byte[], byte[]> worker) throws Exception {
        List<ConsumerRecord<byte[], byte[]>> records = new ArrayList<>();
        until("records", () -> {
            worker.poll(POLL).forEach(records::add);
            return !records.isEmpty();
        });
        return records;
    }

    static void commit(KafkaShareConsumer<byte[], byte[]> worker) {
        worker.commitSync().forEach((partition, failure) -> that(failure.isEmpty(), failure));
    }

    /** Returns the start offset and the lag of each partition that has a start offset, as in "0:5+2". */
    static List<String> positions(Admin admin, String group) throws Exception {
        var found = admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())).partitionsToOffsetInfo(group).get();
        return found.entrySet().stream()
            .map(it -> it.getKey().partition() + ":" + it.getValue().startOffset() + "+" + it.getValue().lag().orElse(-1L))
            .sorted().collect(Collectors.toList());
    }

    // The checks.

    /** Accepts offset 0, rejects offset 1, and releases offset 2 until it has used up its deliveries. */
    static void acknowledgements() throws Exception {
        String queue = queue("acknowledgements", 1, "share.delivery.count.limit", "3");
        fill(queue, 1, 3);
        List<AcknowledgeType> decisions = List.of(AcknowledgeType.ACCEPT, AcknowledgeType.REJECT, AcknowledgeType.RELEASE);
        List<String> deliveries = new ArrayList<>();
        List<Exception> failures = new ArrayList<>();
        try (var worker = worker(queue, EXPLICIT); Admin admin = admin()) {
            // The acknowledgements travel in fetches.
            worker.setAcknowledgementCommitCallback((offsets, failure) -> failures.add(failure));
            until("all records finished", () -> {
                for (var record : worker.poll(POLL)) {
                    deliveries.add(record.offset() + "#" + record.deliveryCount().get());
                    worker.acknowledge(record, decisions.get((int) record.offset()));
                }
                // The offsets 1 and 2 stay as dead records, which are no lag.
                return deliveries.size() >= 5 && positions(admin, queue).equals(List.of("0:1+0"));
            });
        }
        same(deliveries, List.of("0#1", "1#1", "2#1", "2#2", "2#3"));
        that(!failures.isEmpty() && failures.stream().allMatch(Objects::isNull), failures);
    }

    /** A renewed lock outlasts its duration. A lock that is not renewed expires, and its record can't be accepted. */
    static void renewal() throws Exception {
        int lockMs = 2000;
        String queue = queue("renewal", 1, "share.record.lock.duration.ms", "" + lockMs, "share.delivery.count.limit", "100");
        fill(queue, 1, 1);
        try (var worker = worker(queue, EXPLICIT)) {
            long renewedAt = System.currentTimeMillis();
            var held = next(worker).get(0);
            same(worker.acquisitionLockTimeoutMs(), Optional.of(lockMs));
            long heldSince = System.currentTimeMillis();
            for (int round = 0; System.currentTimeMillis() < heldSince + lockMs * 3 / 2; round++) {
                long began = System.currentTimeMillis();
                worker.acknowledge(held, AcknowledgeType.RENEW);
                // Without a commit, the renewal travels in a fetch.
                if (round % 2 == 0) worker.commitSync();
                var renewed = next(worker).get(0);
                if (!renewed.deliveryCount().equals(held.deliveryCount())) {
                    // On a busy machine, a renewal can be too late. The check then begins again.
                    heldSince = System.currentTimeMillis();
                    that(heldSince - renewedAt >= lockMs, "the lock ended " + (heldSince - renewedAt) + " ms after its renewal");
                }
                held = renewed;
                renewedAt = began;
            }
            try (var other = worker(queue)) {
                that(next(other).get(0).deliveryCount().get() > held.deliveryCount().get(), "a further delivery");
                worker.acknowledge(held);
                var failure = worker.commitSync().values().iterator().next();
                that(failure.orElse(null) instanceof InvalidRecordStateException, failure);
            }
        }
    }

    /** Also tests the implicit mode, and that a compressed batch is cut to max.poll.records. */
    static void readCommitted() throws Exception {
        String queue = queue("committed", 1, "share.isolation.level", "read_committed");
        try (var producer = producer("transactional.id", queue, "compression.type", "gzip", "linger.ms", 100)) {
            producer.initTransactions();
            for (String outcome : List.of("aborted", "committed")) {
                producer.beginTransaction();
                for (int n = 0; n < 5; n++) producer.send(new ProducerRecord<>(queue, bytes(outcome + n)));
                producer.flush();
                if (outcome.equals("aborted")) producer.abortTransaction(); else producer.commitTransaction();
            }
        }
        List<String> values = new ArrayList<>();
        try (var worker = worker(queue, "share.acquire.mode", "record_limit", "max.poll.records", 2); Admin admin = admin()) {
            while (values.size() < 5) {
                var records = next(worker);
                that(records.size() <= 2, records);
                records.forEach(it -> values.add(text(it.value())));
            }
            commit(worker);
            until("both markers passed", () -> worker.poll(POLL).isEmpty() && positions(admin, queue).equals(List.of("0:12+0")));
        }
        same(values, IntStream.range(0, 5).mapToObj(n -> "committed" + n).collect(Collectors.toList()));
    }

    /** Makes the calls of kafka-share-groups.sh, and those of kafka-configs.sh for groups. */
    static void administration() throws Exception {
        String queue = queue("administration", 2, "share.ordering", "key");
        fill(queue, 2, 10);
        Map<TopicPartition, Long> offsets = Map.of(new TopicPartition(queue, 0), 7L, new TopicPartition(queue, 1), 10L);
        try (Admin admin = admin()) {
            groupConfigs(admin, queue);
            that(failure(() -> admin.describeShareGroups(List.of(queue)).all().get()) instanceof GroupIdNotFoundException, "unknown");
            same(positions(admin, queue), List.of());
            admin.alterShareGroupOffsets(queue, offsets).all().get();
            until("the lag", () -> positions(admin, queue).equals(List.of("0:7+3", "1:10+0")));
            try (var worker = worker(queue, "client.id", "worker")) {
                same(text(next(worker).get(0).value()), "0/7");
                ShareGroupDescription group = admin.describeShareGroups(List.of(queue)).all().get().get(queue);
                ShareMemberDescription member = group.members().iterator().next();
                same(List.of(group.groupState(), member.clientId()), List.of(GroupState.STABLE, "worker"));
                same(member.assignment().topicPartitions(), offsets.keySet());
                for (KafkaFuture<Void> change : List.of(admin.alterShareGroupOffsets(queue, offsets).all(),
                        admin.deleteShareGroupOffsets(queue, Set.of(queue)).all(), admin.deleteShareGroups(List.of(queue)).all()))
                    that(failure(change::get) instanceof GroupNotEmptyException, failure(change::get));
            }
            that(isListed(admin, queue, ListGroupsOptions.forShareGroups()), "it is a share group");
            that(!isListed(admin, queue, ListGroupsOptions.forConsumerGroups()), "it is no consumer group");
            that(failure(() -> admin.describeConsumerGroups(List.of(queue)).all().get()) instanceof GroupIdNotFoundException, "another type");
            same(admin.listConsumerGroupOffsets(queue).partitionsToOffsetAndMetadata().get(), Map.of());
            until("the member has left", () -> admin.describeShareGroups(List.of(queue)).all().get().get(queue).groupState() == GroupState.EMPTY);
            admin.deleteShareGroupOffsets(queue, Set.of(queue)).all().get();
            same(positions(admin, queue), List.of());
            admin.deleteShareGroups(List.of(queue)).all().get();
            that(!isListed(admin, queue, new ListGroupsOptions()), "it is deleted");
        }
    }

    static boolean isListed(Admin admin, String group, ListGroupsOptions options) throws Exception {
        return admin.listGroups(options).all().get().stream().anyMatch(it -> it.groupId().equals(group));
    }

    static void groupConfigs(Admin admin, String group) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.GROUP, group);
        Config configs = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        same(configs.get("share.ordering").value(), "key");
        same(configs.get("share.ordering").source(), ConfigEntry.ConfigSource.DYNAMIC_GROUP_CONFIG);
        that(configs.get("share.delivery.count.limit").isDefault(), configs);
        var listed = admin.listConfigResources(Set.of(ConfigResource.Type.GROUP), new ListConfigResourcesOptions()).all().get();
        that(listed.contains(resource), listed);
        Throwable failure = failure(() -> { configure(group, "share.delivery.count.limit", "0"); return null; });
        that(failure instanceof InvalidConfigurationException, failure);
    }

    // The workers.

    static volatile boolean isEnding;

    static void awaitEnd() throws Exception {
        System.in.readAllBytes();
        isEnding = true;
    }

    static void work(String queue, String file, String mode) throws Exception {
        try (var worker = worker(queue, "share.acquire.mode", mode); var log = new FileOutputStream(file, true)) {
            while (!isEnding) {
                for (var record : worker.poll(POLL)) {
                    Thread.sleep(5);
                    log.write(bytes(text(record.value()) + " " + mode + "\n"));
                }
            }
        }
    }
}
