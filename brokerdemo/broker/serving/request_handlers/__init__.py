"""The handlers of Kafka's requests. Each registers itself with a decorator such as `@handles(PRODUCE)`.

The schemas and versions of a request are in the file of the same name in `kafka/api/`, which clients use too.
"""
