import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;

class OrdersTest {
    static void brokerdemo(String arguments) throws Exception {
        var command = ("brokerdemo " + arguments).split(" ");
        var process = new ProcessBuilder(command).redirectErrorStream(true).start();
        var output = process.inputReader().readAllAsString();
        assertEquals(0, process.waitFor(), output);
    }

    @Test
    void noOrderIsLost() throws Exception {
        brokerdemo("reset");
        brokerdemo("watch begin");
        var settings = Map.<String, Object>of("bootstrap.servers", System.getenv("KAFKA_BOOTSTRAP_SERVERS"));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.send(new ProducerRecord<>("orders", "placed")).get();
            brokerdemo("kill leader:orders/0 --no-wait");
            producer.send(new ProducerRecord<>("orders", "paid")).get();
            brokerdemo("on Produce#1:after:drop --topic orders");
            producer.send(new ProducerRecord<>("orders", "shipped")).get();
        }
        brokerdemo("watch end");
    }
}
