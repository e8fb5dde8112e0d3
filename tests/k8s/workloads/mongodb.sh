#!/bin/sh
# Entry point of the MongoDB test image.
set -eu
mkdir -p /data/db
exec /opt/bin/mongod --dbpath /data/db --bind_ip_all --port 27017 --quiet --wiredTigerCacheSizeGB 0.25 \
  --setParameter diagnosticDataCollectionEnabled=false
