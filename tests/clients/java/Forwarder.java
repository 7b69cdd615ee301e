import java.io.Closeable;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** A port mapping: copies bytes between a port of its own and one port of the server. */
final class Forwarder implements Closeable {
    private final ServerSocket listener;
    private final Set<String> sources = ConcurrentHashMap.newKeySet();
    private final URI target;

    /** Port 0 selects a free one. */
    Forwarder(int port, String url) throws IOException {
        listener = new ServerSocket(port, 50, InetAddress.getLoopbackAddress());
        target = URI.create(url);
        background(this::accept);
    }

    String url() {
        return target.getScheme() + "://127.0.0.1:" + listener.getLocalPort();
    }

    /** Returns whether a client's address, as the server's statistics show it, is that of a forwarded connection. */
    boolean forwards(String address) {
        return sources.contains(address.substring(address.lastIndexOf(':') + 1));
    }

    @Override
    public void close() throws IOException {
        listener.close();
    }

    private void accept() throws IOException {
        while (true) {
            Socket outer = listener.accept();
            Socket inner = new Socket(target.getHost(), target.getPort());
            sources.add(String.valueOf(inner.getLocalPort()));
            background(() -> copy(outer, inner));
            background(() -> copy(inner, outer));
        }
    }

    private static void copy(Socket from, Socket to) throws IOException {
        try (from; to) {
            to.setTcpNoDelay(true);
            from.getInputStream().transferTo(to.getOutputStream());
        }
    }

    private interface Task {
        void run() throws IOException;
    }

    private static void background(Task task) {
        Thread thread = new Thread(() -> {
            try {
                task.run();
            } catch (IOException closed) {
                // The other direction, or the scenario, has ended.
            }
        });
        thread.setDaemon(true);
        thread.start();
    }
}
