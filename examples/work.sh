#!/bin/sh
# Stands in for a job that must not overlap with another. It works until a file named "finish" exists.
#   lockd run report -- sh work.sh alice
echo "$1 starts with fencing token $LOCKD_FENCE" >> work.log
until [ -e finish ]; do sleep 0.2; done
echo "$1 ends" >> work.log
