#!/usr/bin/env bash
# The binary's own tools with other programs: `top` in a terminal, `consume` and `produce` with the Python client,
# and interval logs with HdrHistogram's Java library. `tools.sh lint` only compiles the program that uses that.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=common.sh
source common.sh

if ! mvn -q -B dependency:copy -Dartifact=org.hdrhistogram:HdrHistogram:2.2.2 -DoutputDirectory="$work" \
  >"$work/mvn" 2>&1; then
  not_run "HdrHistogram for Java" "$work/mvn"
  exit 0
fi
javac -Xlint:all -Werror -cp "$work/HdrHistogram-2.2.2.jar" -d "$work" IntervalLog.java
[[ ${1:-} != lint ]] || exit 0

need_python
start 2 "$work/data"
timeout 300 "$PYTHON" tools.py "$bin" "$url" "$admin"
ended

"$bin" bench run --durability memory --rate 2k --duration 2.5s --quiet --hlog "$work/run.hlog" --json >"$work/run.json"
java -cp "$work/HdrHistogram-2.2.2.jar:$work" IntervalLog "$work/run.hlog" >"$work/java.json"
python3 - "$work/run.json" "$work/java.json" <<'END'
import json, sys
ours, java = (json.load(open(path)) for path in sys.argv[1:])
assert abs(java["seconds"] - sum(it["seconds"] for it in ours["timeline"])) < 0.1, java
for name in "end_to_end", "publish_receipt":
    expected = ours["latency_ns"][name]
    assert java[name]["count"] == expected["count"], (java, expected)
    assert abs(java[name]["max"] / expected["max"] - 1) < 0.002, (java, expected)
print("Java reads the interval log:", java)
END
