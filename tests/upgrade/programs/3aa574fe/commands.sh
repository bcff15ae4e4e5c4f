# A test suite in another language, with a temporary cluster.
printf 'name = "mine"\nsession-timeout = "8s"\n' > brokerdemo.toml
brokerdemo run -n 1 --topic orders:1:1 -- sh -eux -c '
  echo old | brokerdemo produce orders
  brokerdemo reset
  printf "\377\376a\000\n\000" | brokerdemo produce orders
  test "$(brokerdemo consume orders --exit)" = a
'

# `reset` got a check of KAFKA_BOOTSTRAP_SERVERS, and a question for terminals. A script notices neither.
brokerdemo up -d -n 1 --base-port auto --load 0
KAFKA_BOOTSTRAP_SERVERS=127.0.0.1:1 brokerdemo reset --heal-only
brokerdemo reset
