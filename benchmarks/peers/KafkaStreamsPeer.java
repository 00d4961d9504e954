import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.ObjectReader;
import com.fasterxml.jackson.databind.ObjectWriter;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.sun.management.OperatingSystemMXBean;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.management.ManagementFactory;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.common.serialization.Serde;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Joined;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.kstream.TimeWindows;

/**
 * The Kafka Streams programs, which read from and write to a broker and keep their own state and changelog.
 *
 * <p>{@code KafkaStreamsPeer words|windows|join BROKER RECORDS STATE_DIR} prints the record count and the CPU time of the
 * whole process, from JVM startup to the last result. It uses one thread, one partition, at-least-once processing and
 * the default stores (RocksDB with a 10 MB cache).
 */
public final class KafkaStreamsPeer {
    private static final int LIMIT_MINUTES = 12;
    private static final JsonMapper JSON = new JsonMapper();

    @JsonIgnoreProperties(ignoreUnknown = true)
    public record Click(String user, String page) {}

    @JsonIgnoreProperties(ignoreUnknown = true)
    public record User(String country) {}

    public record Enriched(String user, String page, String country) {}

    private static <T> Serde<T> json(Class<T> type) {
        ObjectReader reader = JSON.readerFor(type);
        ObjectWriter writer = JSON.writerFor(type);
        return Serdes.serdeFrom(
                (topic, value) -> {
                    try {
                        return value == null ? null : writer.writeValueAsBytes(value);
                    } catch (JsonProcessingException error) {
                        throw new UncheckedIOException(error);
                    }
                },
                (topic, bytes) -> {
                    try {
                        return bytes == null ? null : reader.readValue(bytes);
                    } catch (IOException error) {
                        throw new UncheckedIOException(error);
                    }
                });
    }

    /** Detects when all results have arrived. A count replaces its key's previous count; a joined row counts as one. */
    private static final class Results {
        private final CountDownLatch complete = new CountDownLatch(1);
        private final HashMap<String, Long> counts = new HashMap<>();
        private long missing;

        Results(long expected) {
            missing = expected;
        }

        void count(String key, long count) {
            Long before = counts.put(key, count);
            arrived(count - (before == null ? 0 : before));
        }

        void arrived(long more) {
            missing -= more;
            if (missing == 0) complete.countDown();
            if (missing < 0) throw new IllegalStateException("more results than there are records");
        }
    }

    public static void main(String[] arguments) throws InterruptedException {
        String program = arguments[0];
        long records = Long.parseLong(arguments[2]);
        var options = new Properties();
        options.put("application.id", "peer-" + program + "-" + records);
        options.put("bootstrap.servers", arguments[1]);
        options.put("state.dir", arguments[3]);
        options.put("auto.offset.reset", "earliest");
        options.put("commit.interval.ms", "1000"); // Commits flush the cache, so the last result is at most 1 s late.

        Serde<String> text = Serdes.String();
        var builder = new StreamsBuilder();
        var results = new Results(program.equals("words") ? 8 * records : records);
        switch (program) {
            case "words" -> builder.stream("lines", Consumed.with(text, text))
                    .flatMapValues(line -> Arrays.asList(line.split(" ")))
                    .groupBy((key, word) -> word, Grouped.with(text, text))
                    .count()
                    .toStream()
                    .peek(results::count)
                    .to("out", Produced.with(text, Serdes.Long()));
            case "windows" -> builder.stream("clicks", Consumed.with(text, Serdes.ByteArray()))
                    .groupByKey()
                    .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofSeconds(10)))
                    .count()
                    .toStream((window, count) -> window.key() + "@" + window.window().start())
                    .peek(results::count)
                    .to("out", Produced.with(text, Serdes.Long()));
            case "join" -> {
                KStream<String, Click> clicks = builder.stream("clicks", Consumed.with(text, json(Click.class)));
                clicks.join(
                                builder.table("users", Consumed.with(text, json(User.class))),
                                (click, user) -> new Enriched(click.user(), click.page(), user.country()),
                                Joined.with(text, json(Click.class), json(User.class)))
                        .peek((key, row) -> results.arrived(1))
                        .to("out", Produced.with(text, json(Enriched.class)));
            }
            default -> throw new IllegalArgumentException(program);
        }
        try (var streams = new KafkaStreams(builder.build(), options)) {
            streams.start();
            if (!results.complete.await(LIMIT_MINUTES, TimeUnit.MINUTES))
                throw new IllegalStateException(results.missing + " results are missing after " + LIMIT_MINUTES + " minutes");
            var system = (OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
            System.out.printf("{\"records\": %d, \"processor_s\": %.3f}%n", records, system.getProcessCpuTime() / 1e9);
        }
    }
}
