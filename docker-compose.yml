# Five brokers, each on a "host" of its own, on a three-node Apache ZooKeeper ensemble.
#
#   docker compose up --build -d --wait
#   docker compose exec broker-1 brokerdemo status
#
#   docker compose kill -s KILL broker-3                       # a host dies: the session timeout (3 s) detects it
#   docker compose exec broker-1 brokerdemo status
#   docker compose start broker-3                              # the host is back, with its data
#
#   docker compose exec broker-2 brokerdemo kill 2 --no-wait   # a broker dies: its supervisor proves it at once
#   docker compose exec broker-2 brokerdemo restart 2
#
#   docker compose down -v
#
# Containers connect to broker-1:9092. With docker-compose.host.yml, clients on the host connect to 127.0.0.1:29092.
# With docker-compose.coordination.yml the ensemble is this project's own.
#
# A container is healthy while every broker that it has seen is registered and every replica of the cluster is in sync.

name: brokerdemo

x-zookeeper: &zookeeper
  image: zookeeper:3.9
  restart: unless-stopped
  networks: [coordination]
  healthcheck:
    test: ["CMD-SHELL", "printf srvr | nc -w 2 127.0.0.1 2181 | grep -q '^Mode:'"]
    interval: 2s
    timeout: 10s
    retries: 30
    start_period: 10s

x-zookeeper-environment: &zookeeper-environment
  ZOO_SERVERS: server.1=zoo1:2888:3888;2181 server.2=zoo2:2888:3888;2181 server.3=zoo3:2888:3888;2181
  # Session timeouts are 2 to 20 ticks; a short tick lets them be short.
  ZOO_TICK_TIME: "500"
  ZOO_INIT_LIMIT: "20"
  ZOO_SYNC_LIMIT: "10"
  ZOO_4LW_COMMANDS_WHITELIST: srvr
  ZOO_ADMINSERVER_ENABLED: "false"

x-broker: &broker
  build: .
  image: brokerdemo
  restart: unless-stopped
  init: true  # reaps orphans
  stop_signal: SIGTERM
  stop_grace_period: 20s
  networks: [coordination]
  healthcheck:
    test: ["CMD", "brokerdemo", "status", "--check"]
    interval: 5s
    timeout: 20s
    retries: 24
    start_period: 120s

x-ensemble-first: &ensemble-first
  zoo1: {condition: service_healthy}
  zoo2: {condition: service_healthy}
  zoo3: {condition: service_healthy}

services:
  zoo1:
    <<: *zookeeper
    hostname: zoo1
    environment: {<<: *zookeeper-environment, ZOO_MY_ID: "1"}
    volumes: ["zoo1-data:/data", "zoo1-log:/datalog"]
  zoo2:
    <<: *zookeeper
    hostname: zoo2
    environment: {<<: *zookeeper-environment, ZOO_MY_ID: "2"}
    volumes: ["zoo2-data:/data", "zoo2-log:/datalog"]
  zoo3:
    <<: *zookeeper
    hostname: zoo3
    environment: {<<: *zookeeper-environment, ZOO_MY_ID: "3"}
    volumes: ["zoo3-data:/data", "zoo3-log:/datalog"]

  broker-1:
    <<: *broker
    hostname: broker-1
    depends_on: *ensemble-first
    volumes: ["broker-1:/var/lib/brokerdemo"]
    command: >-
      up -n 1 --broker-ids 1 --connect zoo1:2181,zoo2:2181,zoo3:2181 --session-timeout 3s
      --host 0.0.0.0 --base-port 9092 --advertise broker-1,HOST://127.0.0.1:29092
      --data /var/lib/brokerdemo/data --topic none --wait 120s
  broker-2:
    <<: *broker
    hostname: broker-2
    depends_on: *ensemble-first
    volumes: ["broker-2:/var/lib/brokerdemo"]
    command: >-
      up -n 1 --broker-ids 2 --connect zoo1:2181,zoo2:2181,zoo3:2181 --session-timeout 3s
      --host 0.0.0.0 --base-port 9092 --advertise broker-2,HOST://127.0.0.1:29093
      --data /var/lib/brokerdemo/data --topic none --wait 120s
  broker-3:
    <<: *broker
    hostname: broker-3
    depends_on: *ensemble-first
    volumes: ["broker-3:/var/lib/brokerdemo"]
    command: >-
      up -n 1 --broker-ids 3 --connect zoo1:2181,zoo2:2181,zoo3:2181 --session-timeout 3s
      --host 0.0.0.0 --base-port 9092 --advertise broker-3,HOST://127.0.0.1:29094
      --data /var/lib/brokerdemo/data --topic none --wait 120s
  broker-4:
    <<: *broker
    hostname: broker-4
    depends_on: *ensemble-first
    volumes: ["broker-4:/var/lib/brokerdemo"]
    command: >-
      up -n 1 --broker-ids 4 --connect zoo1:2181,zoo2:2181,zoo3:2181 --session-timeout 3s
      --host 0.0.0.0 --base-port 9092 --advertise broker-4,HOST://127.0.0.1:29095
      --data /var/lib/brokerdemo/data --topic none --wait 120s
  # The last one creates the topic, once there are brokers for its replicas. It must not wait until the others are
  # healthy: after a crash they are not, for as long as a partition needs this broker.
  broker-5:
    <<: *broker
    hostname: broker-5
    depends_on:
      broker-1: {condition: service_started}
      broker-2: {condition: service_started}
      broker-3: {condition: service_started}
      broker-4: {condition: service_started}
    volumes: ["broker-5:/var/lib/brokerdemo"]
    command: >-
      up -n 1 --broker-ids 5 --connect zoo1:2181,zoo2:2181,zoo3:2181 --session-timeout 3s
      --host 0.0.0.0 --base-port 9092 --advertise broker-5,HOST://127.0.0.1:29096
      --data /var/lib/brokerdemo/data --topic demo:6:3 --wait 120s

networks:
  coordination: {}

volumes:
  zoo1-data: {}
  zoo1-log: {}
  zoo2-data: {}
  zoo2-log: {}
  zoo3-data: {}
  zoo3-log: {}
  broker-1: {}
  broker-2: {}
  broker-3: {}
  broker-4: {}
  broker-5: {}
