# Publishes the listener HOST of each broker on loopback, for clients on the host.
#
#   docker compose -f docker-compose.yml -f docker-compose.host.yml up --build -d --wait
#   brokerdemo topics list --bootstrap 127.0.0.1:29092
#
# The ports are in a file of their own, so that docker-compose.yml also starts where they are taken.

services:
  broker-1:
    ports: ["127.0.0.1:29092:29092"]
  broker-2:
    ports: ["127.0.0.1:29093:29093"]
  broker-3:
    ports: ["127.0.0.1:29094:29094"]
  broker-4:
    ports: ["127.0.0.1:29095:29095"]
  broker-5:
    ports: ["127.0.0.1:29096:29096"]
