import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.*;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.annotation.DataTypeHint;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableDescriptor;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.LookupTableSource;
import org.apache.flink.table.connector.source.lookup.LookupFunctionProvider;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.StringData;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.functions.FunctionContext;
import org.apache.flink.table.functions.LookupFunction;
import org.apache.flink.table.functions.ScalarFunction;

/**
 * Runs Flink SQL jobs for flink.py, one for each line of its standard input.
 *
 * A line has statements, separated by semicolons. The last is an INSERT, or a SELECT whose results are discarded.
 * System properties that start with "flink." configure Flink. After each job, a line of JSON reports its times.
 */
public class NexmarkPeer {
    /** The user-defined function of q14. It works on bytes, which spares Flink decoding the strings. */
    public static class CountChar extends ScalarFunction {
        public long eval(@DataTypeHint("STRING") StringData text, @DataTypeHint("STRING") StringData letter) {
            byte wanted = letter.toBytes()[0];
            long found = 0;
            for (byte one : text.toBytes()) found += one == wanted ? 1 : 0;
            return found;
        }
    }

    /** The side input of q13, as a hash map. Flink's file connector does not support lookups. */
    public static class SideInput implements DynamicTableSourceFactory, LookupTableSource {
        private int rows;

        public String factoryIdentifier() { return "side-input"; }
        public Set<ConfigOption<?>> requiredOptions() { return Set.of(); }
        public Set<ConfigOption<?>> optionalOptions() { return Set.of(); }
        public String asSummaryString() { return "side input"; }
        public DynamicTableSource copy() { return this; }

        public DynamicTableSource createDynamicTableSource(DynamicTableSourceFactory.Context context) {
            rows = Integer.parseInt(context.getCatalogTable().getOptions().get("rows"));
            return this;
        }

        public LookupRuntimeProvider getLookupRuntimeProvider(LookupContext context) {
            return LookupFunctionProvider.of(new Lookup(rows));
        }
    }

    public static class Lookup extends LookupFunction {
        private final int rows;
        private transient Map<Long, List<RowData>> byKey;

        Lookup(int rows) { this.rows = rows; }

        public void open(FunctionContext context) {
            byKey = new HashMap<>();
            for (long key = 0; key < rows; key++)
                byKey.put(key, List.of(GenericRowData.of(key, StringData.fromString(Long.toString(key)))));
        }

        public Collection<RowData> lookup(RowData key) { return byKey.getOrDefault(key.getLong(0), List.of()); }
    }

    static double processSeconds() {
        var system = (com.sun.management.OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean();
        return system.getProcessCpuTime() / 1e9;
    }

    static double compilerSeconds() {
        long ticks = 0;
        for (var task : Path.of("/proc/self/task").toFile().listFiles()) {
            try {
                String[] stat = Files.readString(task.toPath().resolve("stat")).split("\\) ");
                String[] fields = stat[stat.length - 1].split(" ");
                if (stat[0].contains("CompilerThre")) ticks += Long.parseLong(fields[11]) + Long.parseLong(fields[12]);
            } catch (java.io.IOException threadHasExited) {
                // The compiler threads never exit.
            }
        }
        return ticks / 100.0;
    }

    /** Returns the CPU time of all threads except the JIT compilers and this one, which plans the queries. */
    static double workSeconds() {
        return processSeconds() - compilerSeconds() - ManagementFactory.getThreadMXBean().getCurrentThreadCpuTime() / 1e9;
    }

    /** Runs a job, and returns its elapsed time in milliseconds, without planning. */
    static long run(List<String> statements) throws Exception {
        var configuration = new Configuration();
        for (String name : System.getProperties().stringPropertyNames())
            if (name.startsWith("flink.")) configuration.setString(name.substring(6), System.getProperty(name));
        var settings = EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(configuration);
        var tables = TableEnvironment.create(settings.build());
        tables.createTemporarySystemFunction("count_char", CountChar.class);
        String last = statements.get(statements.size() - 1);
        statements.subList(0, statements.size() - 1).forEach(tables::executeSql);
        var result = last.startsWith("INSERT") ? tables.executeSql(last)
                : tables.sqlQuery(last).executeInsert(TableDescriptor.forConnector("blackhole").build());
        return result.getJobClient().orElseThrow().getJobExecutionResult().get().getNetRuntime();
    }

    public static void main(String[] arguments) {
        try {
            for (var input = new Scanner(System.in); input.hasNextLine(); ) {
                var statements = List.of(input.nextLine().split(";"));
                double before = workSeconds();
                long elapsedMs = run(statements);
                String report = "{\"process_s\": " + processSeconds() + ", \"work_s\": " + (workSeconds() - before)
                        + ", \"elapsed_s\": " + elapsedMs / 1e3 + "}";
                Thread.sleep(300); // The job's embedded cluster shuts down in the background.
                System.gc();
                System.out.println(report);
            }
        } catch (Throwable error) {
            while (error.getCause() != null) error = error.getCause();
            System.out.println(error);
            System.exit(1);
        }
        System.exit(0);
    }
}
