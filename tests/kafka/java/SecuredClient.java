import java.io.*;
import java.nio.file.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import java.util.stream.*;
import javax.security.auth.callback.Callback;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.*;

/**
 * Tests authentication and permissions with the Java client.
 *
 * <p>{@code SecuredClient FILE COMMAND [ARGUMENT ...]} runs one of the commands in {@link #main}, with the settings in the file.
 */
public class SecuredClient extends JavaClient {
    public static void main(String[] args) throws Exception {
        useSettings(args[0]);
        switch (args[1]) {
            case "copy": copy(args[2], args[3]); break;
            case "connect": connect(Integer.parseInt(args[2]), List.of(args).subList(3, args.length)); break;
            case "transaction": transaction(args[2], args[3]); break;
            case "pattern": pattern(args[2], args[3]); break;
            case "tokens": tokens(args[2], args[3]); break;
            default: throw new IllegalArgumentException(args[1]);
        }
    }

    static void useSettings(String file) throws IOException {
        SHARED.clear();
        try (Reader settings = Files.newBufferedReader(Path.of(file))) {
            SHARED.load(settings);
        }
        bootstrap = SHARED.getProperty("bootstrap.servers");
    }

    /** Writes a record, reads it as a member of a group, and prints it. */
    static void copy(String topic, String group) throws Exception {
        try (KafkaProducer<byte[], byte[]> producer = producer()) {
            producer.send(new ProducerRecord<>(topic, bytes("value"))).get();
        }
        try (KafkaConsumer<byte[], byte[]> consumer = consumer("group.id", group)) {
            consumer.subscribe(List.of(topic));
            System.out.println(text(take(consumer, 1).get(0).value()));
        }
    }

    /** Connects with the right settings, and then with the wrong ones of each file. Prints a line with the exceptions of each. */
    static void connect(int timeoutMs, List<String> files) throws IOException {
        // This also loads the classes for TLS and authentication, which can take seconds.
        try (KafkaConsumer<byte[], byte[]> consumer = consumer()) {
            consumer.listTopics();
        }
        for (String file : files) {
            useSettings(file);
            try (KafkaConsumer<byte[], byte[]> consumer = consumer()) {
                Throwable failure = failure(() -> consumer.listTopics(Duration.ofMillis(timeoutMs)));
                System.out.println(Stream.iterate(failure, Objects::nonNull, Throwable::getCause).collect(Collectors.toList()));
            }
        }
    }

    /** Commits a transaction with one record. Prints the number of the error, or 0. */
    static void transaction(String topic, String transactionalId) {
        try (KafkaProducer<byte[], byte[]> producer = producer("transactional.id", transactionalId)) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, bytes("value")));
            producer.commitTransaction();
            System.out.println(0);
        } catch (KafkaException failure) {
            System.out.println(Errors.forException(failure).code());
        }
    }

    /** Subscribes to a pattern. Prints the topics that are assigned when the first record comes. */
    static void pattern(String pattern, String group) {
        try (KafkaConsumer<byte[], byte[]> consumer = consumer("group.id", group)) {
            consumer.subscribe(Pattern.compile(pattern));
            take(consumer, 1);
            consumer.assignment().forEach(it -> System.out.println(it.topic()));
        }
    }

    /** Writes and reads until the first token has expired. Checks that the clients have re-authenticated, and kept their connections. */
    static void tokens(String topic, String group) throws Exception {
        SHARED.put("sasl.jaas.config", OAuthBearerLoginModule.class.getName() + " required;");
        SHARED.put("sasl.login.callback.handler.class", TokensOfTheTest.class.getName());
        // The client asks for a new token after half of the old one's time.
        SHARED.putAll(Map.of("sasl.login.refresh.window.factor", "0.5", "sasl.login.refresh.window.jitter", "0",
            "sasl.login.refresh.min.period.seconds", "0", "sasl.login.refresh.buffer.seconds", "0"));
        try (KafkaProducer<byte[], byte[]> producer = producer();
                KafkaConsumer<byte[], byte[]> consumer = consumer("group.id", group, "fetch.max.wait.ms", 100)) {
            consumer.subscribe(List.of(topic));
            long lastsUntilMs = Long.MAX_VALUE;
            boolean isLast = false;
            for (int n = 0; !isLast; n++) {
                isLast = System.currentTimeMillis() > lastsUntilMs;
                producer.send(new ProducerRecord<>(topic, bytes("" + n))).get();
                same(take(consumer, 1).stream().map(it -> text(it.value())).collect(Collectors.toList()), List.of("" + n));
                // Both clients have authenticated now, with this token or an earlier one.
                if (n == 0) lastsUntilMs = TokensOfTheTest.newestEndMs;
            }
            for (Map<MetricName, ? extends Metric> metrics : List.of(producer.metrics(), consumer.metrics())) {
                that(total(metrics, "successful-reauthentication-total") > 0, "a client has not authenticated again");
                same(total(metrics, "failed-reauthentication-total"), 0.0);
                same(total(metrics, "connection-close-total"), 0.0);
            }
        }
    }

    static double total(Map<MetricName, ? extends Metric> metrics, String name) {
        return metrics.values().stream().filter(it -> it.metricName().name().equals(name))
            .map(it -> (Double) it.metricValue()).reduce(Double::sum).orElseThrow();
    }

    /** Asks for each token on standard output. The response is a line with the token's end in Unix seconds, and the token. */
    public static class TokensOfTheTest implements AuthenticateCallbackHandler {
        static final Scanner RESPONSES = new Scanner(System.in);
        static volatile long newestEndMs;

        public void configure(Map<String, ?> configs, String mechanism, List<AppConfigurationEntry> entries) { }

        public void close() { }

        public void handle(Callback[] callbacks) {
            if (!(callbacks[0] instanceof OAuthBearerTokenCallback)) return;
            System.out.println("token?");
            long startMs = System.currentTimeMillis(), endMs = RESPONSES.nextLong() * 1000;
            String value = RESPONSES.next();
            newestEndMs = endMs;
            ((OAuthBearerTokenCallback) callbacks[0]).token(new OAuthBearerToken() {
                public String value() { return value; }
                public Set<String> scope() { return Set.of(); }
                public long lifetimeMs() { return endMs; }
                public String principalName() { return "alice"; }
                public Long startTimeMs() { return startMs; }
            });
        }
    }
}
