#!/usr/bin/env bash
# Usage: tests/timeout.sh DURATION COMMAND...
# Like `timeout`, but Ctrl-C also ends the command and its children.
#
# `timeout` moves the command to a new process group so that it can end all of it. The terminal's signals do not reach
# that group, so this script passes them on. With `--foreground` they would, but a timeout would then spare the children.

end_command() {
  kill $!
  # The signal has interrupted the script's last `wait`, so the handler has its own.
  wait $!
  local status=$?
  # If the signal reaches `timeout` just after its fork, before it has stored the command's process
  # id, it exits and leaves the command running (seen with coreutils 9.1). So the group is signalled
  # here too, which is a second signal for any child that is still cleaning up. It is SIGTERM, not
  # SIGKILL, so that a nested copy of this script can still end its own group.
  kill -- -$! 2>/dev/null
  exit $status
}

trap end_command INT TERM HUP
# Bash starts a background command without input and with SIGINT ignored, unless it is told otherwise.
(trap - INT QUIT; exec timeout --verbose --kill-after=10 "$@") <&0 &
wait $!
