#!/bin/sh
# Give the run an empty table in a schema of its own.
psql -X "postgresql://$BROKERDEMO_DESTINATION" \
  -c "CREATE SCHEMA $BROKERDEMO_RUN CREATE TABLE orders (id int PRIMARY KEY)"
