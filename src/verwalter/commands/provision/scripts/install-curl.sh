#!/bin/sh -e
# cantal sends alerts with curl. Without apt-get, the test alert reports that curl is missing.
if ! command -v curl && command -v apt-get; then
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    apt-get update || :
    apt-get install -y --no-install-recommends -oDPkg::Lock::Timeout=300 curl ca-certificates
fi
