#!/bin/sh
# Checks whether this machine's node would start with PROGRAM, and leaves the running node alone.
# It runs `dynamo serve --check` in a temporary copy of the systemd unit, so the account, variables,
# options and sandbox are those of a real start. Run it as root.
#
# Usage: check.sh [PROGRAM [DIRECTORY]]
# DIRECTORY has a dynamo.service and the contents of /etc/dynamo, to check instead of the installed
# ones. The exit status is 1 if the node would not start, and 2 if it could not be checked.
set -eu
program=${1-/opt/dynamo/bin/dynamo}
candidate=${2-}

name=dynamo-check-$$.service
unit=/run/systemd/system/$name
report=/run/$name.log
trap 'rm -f "$unit" "$report"; systemctl reset-failed "$name" 2>/dev/null || :; systemctl daemon-reload' EXIT
trap 'exit 2' HUP INT TERM

if [ -n "$candidate" ]; then
  settings=$(
    for file in "$candidate/dynamo.service" /etc/systemd/system/dynamo.service.d/*.conf; do
      if [ -f "$file" ]; then cat "$file" && echo; fi
    done
  )
else
  settings=$(systemctl cat dynamo.service) || exit 2
fi
settings=$(printf '%s\n' "$settings" | sed -e '/^ *[#;]/d' | sed -e ':a' -e '/\\$/N; s/\\\n/ /; ta')
options=$(printf '%s\n' "$settings" | grep '^ *ExecStart *=' | tail -n 1 | sed -n 's/^[^=]*= *[^ ]*dynamo serve //p')
if [ -z "$options" ]; then
  echo "Cannot check the node, because ExecStart does not begin with \`dynamo serve\`. Run" \
    "\`$program serve --check\` with the node's account, variables and options." >&2
  exit 2
fi

{
  printf '%s\n' "$settings" | grep -Ev '^ *(Exec[A-Za-z]*|OnFailure|OnSuccess|RuntimeDirectory) *='
  printf '%s\n' '[Service]' Type=oneshot Restart=no TimeoutStartSec=120 \
    "StandardOutput=file:$report" StandardError=inherit "ExecStart=$program serve --check $options"
  if [ -n "$candidate" ]; then echo "BindReadOnlyPaths=$candidate:/etc/dynamo"; fi
} | (umask 077 && cat >"$unit")
systemctl daemon-reload
if systemctl start "$name" 2>/dev/null; then
  cat "$report"
  exit
fi
if [ -s "$report" ]; then cat "$report"; else journalctl --no-pager -o cat -u "$name"; fi >&2
if [ "$(systemctl show -P ExecMainStatus "$name")" = 1 ]; then exit 1; fi
exit 2
