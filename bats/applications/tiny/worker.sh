#!/bin/sh
trap 'exit 0' TERM
echo "worker $(cat www/version) started"
sleep 100000 &
wait
