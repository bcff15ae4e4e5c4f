import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Produced;

/** Bills or counts orders with Kafka Streams. Arguments: "bill" or "count", and optionally the processing guarantee. */
void main(String[] arguments) {
    var text = Serdes.String();
    var topology = new StreamsBuilder();
    var orders = topology.stream("orders", Consumed.with(text, text));
    var invoices = arguments[0].equals("bill")
        ? orders.mapValues(order -> "invoice for " + order)
        : orders.groupBy((_, order) -> "shop-" + Long.parseLong(order) % 4, Grouped.with(text, text))
            .count().toStream().mapValues(count -> count + " orders");
    invoices.to("invoices", Produced.with(text, text));

    var settings = new Properties();
    settings.put(StreamsConfig.APPLICATION_ID_CONFIG, "billing");
    settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, System.getenv("KAFKA_BOOTSTRAP_SERVERS"));
    if (arguments.length > 1) {
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, arguments[1]);
    }
    settings.put(StreamsConfig.STATE_DIR_CONFIG, "state");
    var streams = new KafkaStreams(topology.build(), settings);
    Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
    streams.start();
}
