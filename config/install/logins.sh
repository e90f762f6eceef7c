#!/bin/sh
# Waits for the new cluster, then adds a user for each login file in this directory. Requires SSH
# access to a node, where it authenticates with the settings file. Existing users keep their
# passwords.
set -eu
cd "$(dirname "$0")"

on_node() {
  ssh 10.0.0.1 /opt/dynamo/bin/dynamo "$@" --config /etc/dynamo/node.toml
}

add() {
  user=$1
  shift
  password=$(cut -d: -f2- "$user.login")
  on_node user show "$user" >/dev/null 2>&1 || echo "$password" | on_node user add "$user" --choose "$@"
}

echo "Waiting for the nodes. If one does not start, check \`journalctl -u dynamo\` on its machine."
on_node status --wait-s 60

add admin --admin
add app
on_node grant riak_kv.get,riak_kv.put,riak_kv.delete,riak_kv.list_keys,riak_kv.index,dynamo.script on any to app
on_node grant dynamo.publish,dynamo.subscribe on redis to app
add prometheus
on_node grant dynamo.observe on any to prometheus
add dump
on_node grant dynamo.operate,riak_kv.get,riak_kv.list_keys on any to dump
