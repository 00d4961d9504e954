import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetAndTimestamp;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The Java client behind the calls of program.py: one line of JSON asks, one answers. */
public final class Driver {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final List<Called> OBJECTS = new ArrayList<>();

    interface Called extends AutoCloseable {
        Object call(String name, JsonNode with) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            JsonNode asked = JSON.readTree(line);
            var answer = new HashMap<String, Object>();
            try {
                int on = asked.get("on").asInt();
                String name = asked.get("call").asText();
                JsonNode with = asked.get("with");
                answer.put("result", on == 0 ? make(name, with) : OBJECTS.get(on - 1).call(name, with));
            } catch (Exception error) {
                Throwable cause = error instanceof ExecutionException ? error.getCause() : error;
                answer.put("error", List.of(Errors.forException(cause).code(), cause.toString()));
            }
            out.println(JSON.writeValueAsString(answer));
        }
        System.exit(0);
    }

    private static Object make(String kind, JsonNode with) throws Exception {
        if (kind.equals("close")) {
            for (int at = OBJECTS.size(); at-- > 0; ) {
                OBJECTS.get(at).close();
            }
            OBJECTS.clear();
            return null;
        }
        var config = new HashMap<String, Object>();
        config.put("bootstrap.servers", with.get(0).asText());
        OBJECTS.add(
                switch (kind) {
                    case "admin" -> new OneAdmin(Admin.create(config));
                    case "producer" -> new OneProducer(config, with);
                    case "consumer" -> new OneConsumer(config, with);
                    default -> throw new IllegalArgumentException(kind);
                });
        return OBJECTS.size();
    }

    private static byte[] bytes(JsonNode text) {
        return text.isNull() ? null : text.asText().getBytes(StandardCharsets.ISO_8859_1);
    }

    private static String text(byte[] bytes) {
        return bytes == null ? null : new String(bytes, StandardCharsets.ISO_8859_1);
    }

    private static TopicPartition place(JsonNode pair) {
        return new TopicPartition(pair.get(0).asText(), pair.get(1).asInt());
    }

    private static Map<String, String> texts(JsonNode object) {
        return JSON.convertValue(object, JSON.getTypeFactory().constructMapType(Map.class, String.class, String.class));
    }

    static final class OneProducer implements Called {
        private final KafkaProducer<byte[], byte[]> producer;
        private boolean closed;

        OneProducer(Map<String, Object> config, JsonNode with) {
            config.put("compression.type", with.get(1).asText());
            config.put("enable.idempotence", with.get(2).asBoolean() || !with.get(3).isNull());
            if (!with.get(3).isNull()) {
                config.put("transactional.id", with.get(3).asText());
            }
            producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
            if (!with.get(3).isNull()) {
                producer.initTransactions();
            }
        }

        @Override
        public Object call(String name, JsonNode with) throws Exception {
            switch (name) {
                case "send":
                    return send(with.get(0).asText(), with.get(1));
                case "begin":
                    producer.beginTransaction();
                    return null;
                case "commit":
                    producer.commitTransaction();
                    return null;
                case "abort":
                    producer.abortTransaction();
                    return null;
                case "send_offsets":
                    var consumer = ((OneConsumer) OBJECTS.get(with.get(0).asInt() - 1)).consumer;
                    producer.sendOffsetsToTransaction(positions(consumer), consumer.groupMetadata());
                    return null;
                case "close":
                    close();
                    return null;
                default:
                    throw new IllegalArgumentException(name);
            }
        }

        private List<List<Long>> send(String topic, JsonNode messages) throws Exception {
            var futures = new ArrayList<Future<RecordMetadata>>();
            for (JsonNode message : messages) {
                Integer partition = message.get(3).isNull() ? null : message.get(3).asInt();
                Long timestamp = message.get(4).isNull() ? null : message.get(4).asLong();
                var record =
                        new ProducerRecord<>(topic, partition, timestamp, bytes(message.get(1)), bytes(message.get(0)));
                for (JsonNode header : message.get(2)) {
                    record.headers().add(header.get(0).asText(), bytes(header.get(1)));
                }
                futures.add(producer.send(record));
            }
            producer.flush();
            var sent = new ArrayList<List<Long>>();
            for (Future<RecordMetadata> future : futures) {
                sent.add(List.of((long) future.get().partition(), future.get().offset()));
            }
            return sent;
        }

        @Override
        public void close() {
            if (!closed) {
                closed = true;
                producer.close();
            }
        }
    }

    private static Map<TopicPartition, OffsetAndMetadata> positions(KafkaConsumer<byte[], byte[]> consumer) {
        var positions = new HashMap<TopicPartition, OffsetAndMetadata>();
        for (TopicPartition place : consumer.assignment()) {
            positions.put(place, new OffsetAndMetadata(consumer.position(place)));
        }
        return positions;
    }

    static final class OneConsumer implements Called {
        final KafkaConsumer<byte[], byte[]> consumer;
        private boolean closed;

        OneConsumer(Map<String, Object> config, JsonNode with) {
            config.put("auto.offset.reset", "earliest");
            config.put("enable.auto.commit", false);
            config.put("group.protocol", with.get(5).asText());
            if (with.get(5).asText().equals("classic")) {
                config.put("heartbeat.interval.ms", 100);
                config.put("session.timeout.ms", 6000);
            }
            config.put("isolation.level", with.get(4).asBoolean() ? "read_committed" : "read_uncommitted");
            if (!with.get(2).isNull()) {
                config.put("group.id", with.get(2).asText());
            }
            if (!with.get(3).isNull()) {
                config.put("group.instance.id", with.get(3).asText());
            }
            consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            var topics = new ArrayList<String>();
            with.get(1).forEach(topic -> topics.add(topic.asText()));
            if (!topics.isEmpty()) {
                consumer.subscribe(topics);
            }
        }

        @Override
        public Object call(String name, JsonNode with) {
            switch (name) {
                case "assign":
                    var places = new ArrayList<TopicPartition>();
                    with.get(0).forEach(one -> places.add(place(one)));
                    consumer.assign(places);
                    with.get(0).forEach(one -> consumer.seek(place(one), one.get(2).asLong()));
                    return null;
                case "poll":
                    return poll(Duration.ofMillis(with.get(0).asLong()));
                case "assignment":
                    var assigned = new ArrayList<List<Object>>();
                    consumer.assignment().forEach(one -> assigned.add(List.of(one.topic(), one.partition())));
                    return assigned;
                case "commit":
                    consumer.commitSync();
                    return null;
                case "committed":
                    var committed = consumer.committed(Set.of(place(with.get(0)))).get(place(with.get(0)));
                    return committed == null ? null : committed.offset();
                case "offset_at":
                    OffsetAndTimestamp found =
                            consumer.offsetsForTimes(Map.of(place(with.get(0)), with.get(1).asLong()))
                                    .get(place(with.get(0)));
                    return found == null ? null : found.offset();
                case "close":
                    close();
                    return null;
                default:
                    throw new IllegalArgumentException(name);
            }
        }

        private List<Object> poll(Duration timeout) {
            var found = new ArrayList<Object>();
            for (ConsumerRecord<byte[], byte[]> record : consumer.poll(timeout)) {
                var headers = new ArrayList<Object>();
                for (Header header : record.headers()) {
                    headers.add(new String[] {header.key(), text(header.value())});
                }
                found.add(
                        new Object[] {
                            record.topic(),
                            record.partition(),
                            record.offset(),
                            text(record.key()),
                            text(record.value()),
                            headers,
                            record.timestamp()
                        });
            }
            return found;
        }

        @Override
        public void close() {
            if (!closed) {
                closed = true;
                consumer.close();
            }
        }
    }

    record OneAdmin(Admin admin) implements Called {
        @Override
        public Object call(String name, JsonNode with) throws Exception {
            String first = with.isEmpty() ? "" : with.get(0).asText();
            var topic = new ConfigResource(ConfigResource.Type.TOPIC, first);
            switch (name) {
                case "create_topic":
                    var created = new NewTopic(first, with.get(1).asInt(), (short) 1).configs(texts(with.get(2)));
                    return admin.createTopics(List.of(created)).all().get();
                case "delete_topic":
                    return admin.deleteTopics(List.of(first)).all().get();
                case "topics":
                    return admin.listTopics().names().get();
                case "leaders":
                    var partitions = admin.describeTopics(List.of(first)).allTopicNames().get().get(first).partitions();
                    return partitions.stream().map(one -> List.of(one.partition(), one.leader().id())).toList();
                case "brokers":
                    return admin.describeCluster().nodes().get().stream().map(node -> node.id()).toList();
                case "add_partitions":
                    var more = Map.of(first, NewPartitions.increaseTo(with.get(1).asInt()));
                    return admin.createPartitions(more).all().get();
                case "config":
                    var config = new HashMap<String, String>();
                    Collection<ConfigEntry> entries =
                            admin.describeConfigs(List.of(topic)).all().get().get(topic).entries();
                    entries.forEach(entry -> config.put(entry.name(), entry.value()));
                    return config;
                case "set_config":
                    var entry = new ConfigEntry(with.get(1).asText(), with.get(2).asText());
                    var change = new AlterConfigOp(entry, AlterConfigOp.OpType.SET);
                    return admin.incrementalAlterConfigs(Map.of(topic, List.of(change))).all().get();
                case "delete_records":
                    var place = place(with.get(0));
                    var before = RecordsToDelete.beforeOffset(with.get(1).asLong());
                    return admin.deleteRecords(Map.of(place, before)).lowWatermarks().get(place).get().lowWatermark();
                case "groups":
                    return admin.listGroups().all().get().stream().map(group -> group.groupId()).toList();
                case "group":
                    var group = admin.describeConsumerGroups(List.of(first)).all().get().get(first);
                    return List.of(group.groupState().toString(), group.members().size());
                case "delete_group":
                    return admin.deleteConsumerGroups(List.of(first)).all().get();
                case "group_offset":
                    var offsets = admin.listConsumerGroupOffsets(first).partitionsToOffsetAndMetadata().get();
                    var offset = offsets.get(place(with.get(1)));
                    return offset == null ? null : offset.offset();
                case "end_offset":
                    var asked = Map.of(place(with.get(0)), OffsetSpec.latest());
                    return admin.listOffsets(asked).partitionResult(place(with.get(0))).get().offset();
                default:
                    throw new IllegalArgumentException(name);
            }
        }

        @Override
        public void close() {
            admin.close();
        }
    }
}
