"""What a broker does with Kafka's requests. Each function registers itself, as with `@handles(PRODUCE)`.

The messages and versions of a request are in the file of the same name in `kafka/api/`, where clients use them too.
"""
