#!/bin/sh
# Waits for the cluster, then adds those initial users that it has never had. Users that exist or
# were removed are left alone, so a rerun never restores access. Requires SSH access to a node,
# where it authenticates with the settings file. In a rebuilt cluster, it adds only the users that
# are named as arguments.
set -eu
cd "$(dirname "$0")"

on_node() {
  ssh 10.0.0.1 /opt/dynamo/bin/dynamo "$@" --config /etc/dynamo/node.toml
}

# USER.added shows that this directory has set up the user. If the cluster has never had that user,
# it was rebuilt, and nothing shows whether the lost cluster had changed or removed the user.
named=$*
may_add() {
  case " $named " in *" $1 "*) return 0 ;; esac
  if ! [ -e "$1.added" ]; then return 0; fi
  if [ -n "$named" ]; then return 1; fi
  echo "Error: $1 was set up in a previous cluster. Adding it again would restore its initial" \
    "password and grants, even if they were revoked there. Pass the names of the users to add" \
    "again, and repeat any later changes before clients connect. The users were:" \
    "$(for file in ../*/*.added; do basename "$file" .added; done | sort | xargs)" >&2
  exit 1
}

# Usage: add USER [--admin] ["PERMISSIONS on SCOPE"]...
# USER.unfinished lists the grants made so far, so that a rerun makes only the remaining ones.
add() {
  user=$1
  shift
  admin=
  if [ "${1-}" = --admin ]; then
    admin=$1
    shift
  fi
  if ! report=$(on_node user show "$user" 2>&1); then
    case $report in
    *"it has never been added"*)
      if ! may_add "$user"; then
        echo "user $user was not named, and is not added again"
        return
      fi
      password=$(cut -d: -f2- "$user.login")
      : >"$user.unfinished"
      echo "$password" | on_node user add "$user" --choose $admin
      : >"$user.added"
      ;;
    *"it was removed"*)
      echo "user $user was removed, and is not added again"
      rm -f "$user.unfinished"
      return
      ;;
    *)
      echo "$report" >&2
      echo "Error: cannot tell whether $user was removed. Check that the node is running." >&2
      exit 1
      ;;
    esac
  elif ! [ -e "$user.unfinished" ]; then
    echo "user $user already exists, and is not changed"
    : >"$user.added"
    return
  fi
  for grant in "$@"; do
    if grep -qxF "$grant" "$user.unfinished"; then continue; fi
    status=0
    on_node grant $grant to "$user" || status=$?
    # Status 5 means that the grant was made, but has not reached every node yet.
    case $status in 0 | 5) echo "$grant" >>"$user.unfinished" ;; esac
    if [ "$status" != 0 ]; then exit "$status"; fi
  done
  rm "$user.unfinished"
}

echo "Waiting for the nodes. If one does not start, check \`journalctl -u dynamo\` on its machine."
on_node status --wait-s 60

add admin --admin
add app \
  "riak_kv.get,riak_kv.put,riak_kv.delete,riak_kv.list_keys,riak_kv.index,dynamo.script on any" \
  "dynamo.publish,dynamo.subscribe on redis"
add prometheus "dynamo.observe on any"
add dump "dynamo.operate,riak_kv.get,riak_kv.list_keys on any"
