package billing;

import java.util.UUID;
import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.stereotype.Component;

record Order(long id, String customer, int cents) {}

record Invoice(UUID id, long orderId, String customer, int totalCents) {}

/** Writes a JSON invoice for each JSON order with Spring Boot. The profile "lossy" selects that variant. */
@SpringBootApplication
public class Billing {
    static void main(String[] arguments) {
        SpringApplication.run(Billing.class, arguments);
    }

    @Bean
    NewTopic invoices(@Value("${billing.invoices}") String topic) {
        return TopicBuilder.name(topic).partitions(3).replicas(3).build();
    }
}

@Component
class OrderListener {
    private final KafkaTemplate<String, Invoice> template;
    private final boolean awaitsAcknowledgement;

    OrderListener(KafkaTemplate<String, Invoice> template, @Value("${billing.await}") boolean awaitsAcknowledgement) {
        this.template = template;
        this.awaitsAcknowledgement = awaitsAcknowledgement;
    }

    @KafkaListener(topics = "${billing.orders}")
    void bill(Order order) {
        var invoice = new Invoice(UUID.randomUUID(), order.id(), order.customer(), order.cents() * 120 / 100);
        var sent = template.sendDefault(String.valueOf(order.id()), invoice);
        if (awaitsAcknowledgement) {
            sent.join();
        }
    }
}
