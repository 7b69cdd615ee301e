package spring;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.common.schema.SchemaType;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.pulsar.annotation.PulsarListener;
import org.springframework.pulsar.core.PulsarTemplate;
import org.springframework.pulsar.core.PulsarTopic;
import org.springframework.pulsar.core.PulsarTopicBuilder;

/** Declares a topic, sends an order and waits for it. */
@SpringBootApplication(proxyBeanMethods = false)
public class Application {
    public record Order(int partitions) {}

    private static final int PARTITIONS = Integer.getInteger("partitions");
    private static final BlockingQueue<Order> RECEIVED = new LinkedBlockingQueue<>();

    @Bean
    PulsarTopic orders(PulsarTopicBuilder builder) {
        return builder.name("orders").numberOfPartitions(PARTITIONS).build();
    }

    @PulsarListener(topics = "orders", subscriptionName = "billing", subscriptionType = SubscriptionType.Shared,
            schemaType = SchemaType.JSON)
    void listen(Order order) {
        RECEIVED.add(order);
    }

    public static void main(String[] args) throws Exception {
        try (var context = SpringApplication.run(Application.class, args)) {
            @SuppressWarnings("unchecked")
            PulsarTemplate<Order> template = context.getBean(PulsarTemplate.class);
            Order sent = new Order(PARTITIONS);
            template.send("orders", sent);
            Order received = RECEIVED.poll(60, TimeUnit.SECONDS);
            // The previous start may have ended before its ack was sent.
            if (received != null && received.partitions() < PARTITIONS) {
                received = RECEIVED.poll(60, TimeUnit.SECONDS);
            }
            if (!sent.equals(received)) {
                throw new AssertionError("sent " + sent + " and received " + received);
            }
        }
    }
}
