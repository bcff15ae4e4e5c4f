# A test suite in another language, with a temporary cluster.
printf 'name = "mine"\nsession-timeout = "8s"\n' > brokerdemo.toml
brokerdemo run -n 1 --topic orders:1:1 -- sh -eux -c '
  echo old | brokerdemo produce orders
  brokerdemo reset
  printf "\377\376a\000\n\000" | brokerdemo produce orders
  test "$(brokerdemo consume orders --exit)" = a
'
