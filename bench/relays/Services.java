import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

String name;
String bootstrap;
String identity;
final BufferedReader requests = new BufferedReader(new InputStreamReader(System.in));

/** The Java services of bench.like_kafka. An exception ends the process. */
void main(String[] arguments) throws Exception {
    name = arguments[0];
    bootstrap = arguments[1];
    identity = arguments[2];
    Thread.setDefaultUncaughtExceptionHandler((_, error) -> exitOnError(error));
    switch (name) {
        case "java_defaults" -> source(Map.of());
        case "java_delivery_6s" -> source(Map.of("delivery.timeout.ms", 6000, "request.timeout.ms", 3000));
        case "java_transaction" -> transactions();
        case "java_commit_5s" -> relay("classic", Duration.ofSeconds(5));
        case "java_consumer_protocol" -> relay("consumer", Duration.ofSeconds(60));
        default -> throw new IllegalArgumentException(name);
    }
}

void exitOnError(Throwable error) {
    if (error != null) {
        System.err.println(error);
        Runtime.getRuntime().halt(1);
    }
}

KafkaProducer<String, String> producer(Map<String, Object> settings) {
    var all = new HashMap<>(settings);
    all.put("bootstrap.servers", bootstrap);
    return new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
}

void send(KafkaProducer<String, String> producer, String order) {
    producer.send(new ProducerRecord<>(name + "-out", order), (_, error) -> exitOnError(error));
}

void source(Map<String, Object> settings) {
    try (var producer = producer(settings)) {
        requests.lines().forEach(order -> send(producer, order));
    }
}

void transactions() {
    var producer = producer(Map.of("transactional.id", identity));
    producer.initTransactions();
    requests.lines().forEach(order -> {
        producer.beginTransaction();
        send(producer, order);
        producer.commitTransaction();
    });
}

void relay(String protocol, Duration commitTimeout) {
    var producer = producer(Map.of());
    Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", identity,
        "group.protocol", protocol, "auto.offset.reset", "earliest", "enable.auto.commit", false);
    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of(name + "-in"));
    while (true) {
        var orders = consumer.poll(Duration.ofMillis(200));
        if (!orders.isEmpty()) {
            orders.forEach(order -> send(producer, order.value()));
            producer.flush();
            consumer.commitSync(commitTimeout);
        }
    }
}
