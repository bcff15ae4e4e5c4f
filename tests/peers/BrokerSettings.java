import kafka.server.KafkaConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/**
 * Prints NAME=DEFAULT for each broker setting of the Apache Kafka on the class path, or NAME if it has no default. With
 * the argument "topic", it prints the settings of topics.
 */
void main(String[] arguments) {
    var definitions = arguments[0].equals("topic") ? LogConfig.configDefCopy() : KafkaConfig.configDef();
    definitions.configKeys().forEach((name, key) -> {
        Object value = key.hasDefault() ? key.defaultValue : null;
        if (value instanceof List<?> list) {
            value = String.join(",", list.stream().map(String::valueOf).toList());
        } else if (value instanceof Class<?> type) {
            value = type.getName();
        }
        IO.println(value == null ? name : name + "=" + value);
    });
}
