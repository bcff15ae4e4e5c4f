import module java.base;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Prints what a Java application observes of transactions and limits. The argument is the bootstrap address.
 *
 * Each case has a topic, a transactional id and a group of its own name, and is a list of steps. After each step that
 * ends a transaction, the coordinator's state and epoch are printed too.
 */
public class Transactions {
    static final String[] CASES = {
        "commits: init begin send commit begin send send abort begin send offsets commit begin offsets abort",
        "empty: init begin commit begin abort begin send commit",
        "restart: init begin send commit init begin send init begin send commit",
        "timeout-send: init begin send expire send abort begin send commit",
        "timeout-commit: init begin send expire commit abort begin send commit",
        "timeout-abort: init begin send expire abort begin send commit",
        "timeout-offsets: init begin send expire offsets abort begin send commit",
        "fenced-send: init begin send replace send abort",
        "fenced-commit: init begin send replace commit",
        "fenced-abort: init begin send replace abort",
        "fenced-idle: init begin send commit replace begin send abort",
        "fenced-offsets: init begin send replace offsets abort",
        "fenced-by-admin: init begin send fence commit",
        "limits: init begin future abort begin send commit small-segments quotas scram-users "
            + "create-token renew-token expire-token describe-tokens",
        "switch: init begin send version-1 send commit init begin send commit begin send version-2 send commit "
            + "init begin send commit",
        "version-1: version-1 init begin send commit begin send abort begin send expire send abort version-2",
    };

    static String bootstrap;
    static Admin admin;

    final String name;
    final TopicPartition partition;
    final boolean expires;
    KafkaProducer<String, String> producer;
    int sent;

    Transactions(String name, boolean expires) {
        this.name = name;
        this.partition = new TopicPartition(name, 0);
        this.expires = expires;
    }

    static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        admin = Admin.create(Map.of("bootstrap.servers", bootstrap));
        for (String line : CASES) {
            String[] parts = line.split(": ");
            new Transactions(parts[0], line.contains("expire")).run(parts[1].split(" "));
        }
        System.exit(0);
    }

    void run(String[] steps) throws Exception {
        admin.createTopics(List.of(new NewTopic(name, 1, (short) 1))).all().get();
        for (String step : steps) {
            String result = outcome(() -> perform(step));
            if (List.of("init", "commit", "abort", "expire", "replace", "fence").contains(step)) {
                var transaction = settled();
                result += ", " + transaction.state() + " in epoch " + transaction.producerEpoch();
            }
            IO.println(name + " " + step + ": " + result);
        }
        producer.close(Duration.ZERO);
        var known = admin.describeProducers(List.of(partition)).partitionResult(partition).get().activeProducers();
        var offset = admin.listConsumerGroupOffsets(name).partitionsToOffsetAndMetadata().get().get(partition);
        IO.println(name + " epochs in the log: " + known.stream().map(each -> each.producerEpoch()).toList());
        IO.println(name + " committed offset: " + (offset == null ? null : offset.offset()));
        IO.println(name + " read: " + read("read_committed") + " of " + read("read_uncommitted"));
    }

    Object perform(String step) throws Exception {
        switch (step) {
            case "init" -> producer = newProducer();
            case "replace" -> newProducer();
            case "begin" -> producer.beginTransaction();
            case "send" -> send(null);
            case "future" -> send(System.currentTimeMillis() + Duration.ofHours(2).toMillis());
            case "offsets" -> producer.sendOffsetsToTransaction(
                Map.of(partition, new OffsetAndMetadata(++sent)), new ConsumerGroupMetadata(name));
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            case "expire" -> until(() -> describe().state() == TransactionState.COMPLETE_ABORT);
            case "fence" -> admin.fenceProducers(List.of(name)).all().get();
            case "version-1" -> setVersion((short) 1, FeatureUpdate.UpgradeType.SAFE_DOWNGRADE);
            case "version-2" -> setVersion((short) 2, FeatureUpdate.UpgradeType.UPGRADE);
            case "small-segments" -> admin.createTopics(
                List.of(new NewTopic("small", 1, (short) 1).configs(Map.of("segment.bytes", "1000")))).all().get();
            case "quotas" -> {
                return admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get();
            }
            case "scram-users" -> {
                return admin.describeUserScramCredentials().all().get();
            }
            case "create-token" -> admin.createDelegationToken().delegationToken().get();
            case "renew-token" -> admin.renewDelegationToken(new byte[1]).expiryTimestamp().get();
            case "expire-token" -> admin.expireDelegationToken(new byte[1]).expiryTimestamp().get();
            case "describe-tokens" -> admin.describeDelegationToken().delegationTokens().get();
            default -> throw new AssertionError(step);
        }
        return "ok";
    }

    KafkaProducer<String, String> newProducer() {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", bootstrap, "transactional.id", name, "transaction.timeout.ms", expires ? 4000 : 60000);
        var created = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        created.initTransactions();
        return created;
    }

    void send(Long timestamp) throws Exception {
        producer.send(new ProducerRecord<>(name, 0, timestamp, null, "r" + ++sent)).get();
    }

    static void setVersion(short level, FeatureUpdate.UpgradeType type) throws Exception {
        var update = Map.of("transaction.version", new FeatureUpdate(level, type));
        admin.updateFeatures(update, new UpdateFeaturesOptions()).all().get();
        until(() -> admin.describeFeatures().featureMetadata().get().finalizedFeatures().get("transaction.version")
            .maxVersionLevel() == level);
    }

    TransactionDescription describe() throws Exception {
        return admin.describeTransactions(List.of(name)).description(name).get();
    }

    /** Returns the state of the transactional id once its markers are written. */
    TransactionDescription settled() throws Exception {
        until(() -> !describe().state().toString().startsWith("Prepare"));
        return describe();
    }

    List<String> read(String isolation) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "isolation.level", isolation);
        var values = new ArrayList<String>();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                consumer.poll(Duration.ofMillis(50)).forEach(record -> values.add(record.offset() + ":" + record.value()));
            }
        }
        return values;
    }

    static void until(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(20);
        }
    }

    /** Returns the result of a step, or the classes of its exception and of the causes. */
    static String outcome(Callable<Object> step) {
        try {
            return step.call().toString();
        } catch (Exception failure) {
            var names = new ArrayList<String>();
            for (Throwable each = failure; each != null; each = each.getCause()) {
                if (!(each instanceof ExecutionException)) {
                    names.add(each.getClass().getSimpleName());
                }
            }
            return String.join(" from ", names);
        }
    }
}
