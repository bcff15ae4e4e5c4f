#!/bin/sh
# Succeed if all twelve orders are stored, and remove the run's schema.
stored=$(psql -XAtq "postgresql://$BROKERDEMO_DESTINATION" \
  -c "SELECT count(*) FROM $BROKERDEMO_RUN.orders" \
  -c "SET client_min_messages = error; DROP SCHEMA $BROKERDEMO_RUN CASCADE")
echo "$stored of 12 orders are stored"
test "$stored" = 12
