import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints the values of partition 0 of a topic. The arguments are the bootstrap servers, the topic and the rack. */
void main(String[] arguments) {
    Map<String, Object> settings = Map.of(
        "bootstrap.servers", arguments[0], "client.rack", arguments[2], "request.timeout.ms", 2000);
    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    var partition = new TopicPartition(arguments[1], 0);
    consumer.assign(List.of(partition));
    consumer.seek(partition, 0);
    while (true) {
        consumer.poll(Duration.ofSeconds(1)).forEach(record -> IO.println(record.value()));
    }
}
