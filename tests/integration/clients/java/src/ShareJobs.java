import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.utils.internals.Exit;
import org.apache.kafka.tools.consumer.group.ShareGroupCommand;

/** Works on ten jobs, of which it releases, rejects and renews one each, and then runs Kafka's tool. */
public class ShareJobs {
    public static void main(String[] arguments) {
        Map<String, Object> options = Map.of(
            "bootstrap.servers", arguments[0], "group.id", "jobs", "client.id", "mailer", "max.poll.records", 2,
            "share.acknowledgement.mode", "explicit", "share.acquire.mode", arguments[1]);
        var firstOutcomes = Map.of("3", AcknowledgeType.RELEASE, "4", AcknowledgeType.REJECT, "5", AcknowledgeType.RENEW);
        var seen = new HashSet<String>();
        Exit.setExitProcedure((code, message) -> { if (code != 0) System.exit(code); });
        try (var consumer = new KafkaShareConsumer<>(options, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of("orders"));
            for (int count = 0; count < 12; ) {
                for (var job : consumer.poll(Duration.ofMillis(200))) {
                    var outcome = seen.add(job.value()) ? firstOutcomes.get(job.value()) : null;
                    consumer.acknowledge(job, outcome == null ? AcknowledgeType.ACCEPT : outcome);
                    System.out.println("job " + job.value() + " " + job.deliveryCount().get());
                    count++;
                }
                consumer.commitSync().values().forEach(result -> result.ifPresent(error -> { throw error; }));
            }
            tool(arguments[0], "--list");
            for (String part : List.of("--offsets", "--members", "--state")) {
                tool(arguments[0], "--describe --group jobs " + part);
            }
        }
        tool(arguments[0], "--delete --group jobs");
    }

    static void tool(String servers, String command) {
        ShareGroupCommand.main(("--timeout 60000 --bootstrap-server " + servers + " " + command).split(" "));
    }
}
