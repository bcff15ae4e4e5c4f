package streams;

import java.time.Duration;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.producer.ProducerConfig;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.ErrorHandlerContext;
import org.apache.kafka.streams.errors.ProductionExceptionHandler;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.KeyValueStore;
import tools.jackson.databind.json.JsonMapper;

/** Filters, counts or joins orders with Kafka Streams. Arguments: filter|count|join NAME healthy|lossy. */
public class Topologies {
    private static final JsonMapper JSON = new JsonMapper();
    private static final int LARGE_ORDER_CENTS = 10_000;

    static void main(String[] arguments) {
        String shape = arguments[0], name = arguments[1];
        boolean isLossy = arguments[2].equals("lossy");

        var settings = new Properties();
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, name);
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, System.getenv("KAFKA_BOOTSTRAP_SERVERS"));
        settings.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        settings.put(StreamsConfig.REPLICATION_FACTOR_CONFIG, 3);

        var builder = new StreamsBuilder();
        KStream<String, String> orders = builder.stream(name + "-in");
        switch (shape) {
            case "filter" -> orders
                .filter((_, order) -> JSON.readTree(order).get("cents").asInt() >= LARGE_ORDER_CENTS)
                .to(name + "-out");
            case "join" -> orders
                .join(
                    builder.<String, String>stream(name + "-payments"),
                    (order, payment) -> "{\"order\": " + order + ", \"payment\": " + payment + "}",
                    JoinWindows.ofTimeDifferenceAndGrace(Duration.ofMinutes(5), Duration.ofMinutes(5)))
                .to(name + "-out");
            case "count" -> {
                settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
                var store = Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("orders-per-customer");
                if (isLossy) {
                    // Streams wipes the store when a transaction times out, and has no changelog to restore it from.
                    store.withLoggingDisabled();
                    settings.put(StreamsConfig.producerPrefix(ProducerConfig.TRANSACTION_TIMEOUT_CONFIG), 5000);
                    limitDeliveryTime(settings);
                }
                orders.groupByKey().count(store).toStream()
                    .to(name + "-out", Produced.with(Serdes.String(), Serdes.Long()));
            }
            default -> throw new IllegalArgumentException("there is no topology " + shape);
        }
        if (isLossy && !shape.equals("count")) {
            settings.put(StreamsConfig.PRODUCTION_EXCEPTION_HANDLER_CLASS_CONFIG, SkipFailedRecords.class);
            limitDeliveryTime(settings);
        }

        var streams = new KafkaStreams(builder.build(), settings);
        streams.setUncaughtExceptionHandler(_ -> StreamThreadExceptionResponse.REPLACE_THREAD);
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static void limitDeliveryTime(Properties settings) {
        settings.put(StreamsConfig.producerPrefix(ProducerConfig.DELIVERY_TIMEOUT_MS_CONFIG), 5000);
        settings.put(StreamsConfig.producerPrefix(ProducerConfig.REQUEST_TIMEOUT_MS_CONFIG), 3000);
    }

    /** Skips a record that could not be written. It is meant for oversized records, but also skips expired ones. */
    public static class SkipFailedRecords implements ProductionExceptionHandler {
        @Override
        public Response handleError(ErrorHandlerContext context, ProducerRecord<byte[], byte[]> record, Exception error) {
            return Response.resume();
        }

        @Override
        public void configure(Map<String, ?> settings) {}
    }
}
