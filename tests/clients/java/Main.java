import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.pulsar.client.api.PulsarClient;

/** Usage: Main SERVICE_URL ADMIN_URL SHARDS [SCENARIO...] */
final class Main {
    interface Scenario {
        void run(Fixture it) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        Map<String, Scenario> scenarios = new TreeMap<>();
        scenarios.putAll(Subscriptions.ALL);
        scenarios.putAll(Messages.ALL);
        scenarios.putAll(Topics.ALL);
        scenarios.putAll(Network.ALL);
        scenarios.putAll(Compaction.ALL);
        scenarios.putAll(Labels.ALL);
        List<String> names = args.length > 3 ? List.of(args).subList(3, args.length) : List.copyOf(scenarios.keySet());
        // It needs a server with other flags, so it runs only if it is named.
        scenarios.put("named_listener", Network::namedListener);
        // Scenarios share no topics, and mostly wait for the client's timers.
        ExecutorService threads = Executors.newFixedThreadPool(4);
        Map<String, Future<?>> results = new TreeMap<>();
        for (String name : names) {
            results.put(name, threads.submit(() -> {
                // A client may close its whole connection, for example if a consumer is closed while
                // it reconnects. With a shared client, that would fail the requests of other scenarios.
                PulsarClient client = PulsarClient.builder().serviceUrl(args[0]).build();
                try {
                    scenarios.get(name).run(new Fixture(client, args[0], args[1], Integer.parseInt(args[2]), name));
                } finally {
                    client.closeAsync();
                }
                return null;
            }));
        }
        int status = 0;
        for (var result : results.entrySet()) {
            try {
                result.getValue().get();
                System.out.println("ok   " + result.getKey());
            } catch (ExecutionException error) {
                System.out.println("FAIL " + result.getKey());
                error.getCause().printStackTrace(System.out);
                status = 1;
            }
        }
        System.exit(status);
    }
}
