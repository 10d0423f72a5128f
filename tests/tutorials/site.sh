# A site made by `primer init`, for the examples in the guides. The clients are wrapped so that any error fails the test.

primer init . >init.log
printf '\n[devices]\ntwin = true\n' >>primer.toml
primer serve >broker.log 2>&1 &
BROKER=$!
primer health --wait 1m
ADMIN=(-u admin -P "$(sed -n 's/.*(user admin, password \(.*\))$/\1/p' init.log)")
# The guides to logs and queues create these before their first example with a client.
primer log create telemetry --bind 'plant/#'
primer queue create jobs

stop_site() { kill $BROKER; wait; }

# The site is running already.
primer() { if [ "$1" != serve ]; then command primer "$@"; fi; }

# Exit code 28 ends a stream that a reader would end with Ctrl-C.
curl() { command curl --silent --show-error --fail --max-time 2 "$@" || [[ $? = 28 && " $* " = *" -N "* ]]; }

# Both clients report some rejections only on stderr. Exit code 27 is the timeout of -W.
run_client() {
    local output
    output=$(command "$@" "${ADMIN[@]}" 2>&1 >/dev/null) || [ $? = 27 ] || { echo "$output"; return 1; }
    ! grep -E 'denied|Error|failed|Warning' <<<"$output"
}
mosquitto_pub() { run_client mosquitto_pub "$@"; }
mosquitto_sub() { run_client mosquitto_sub "$@" -W 1; }

# Runs Prometheus with a configuration, until it has scraped the broker.
scrape() {
    local key job query='http://127.0.0.1:9090/api/v1/query?query=up==1' is_up=false
    key=$(primer key create prometheus)
    job=${1/NAME/${key%%:*}}
    printf 'global: { scrape_interval: 1s }\n%s' "${job/SECRET/${key#*:}}" >prometheus.yml
    cp "$WORKSPACE/packaging/prometheus/alerts.yml" .
    "$WORKSPACE/target/interop/bin/prometheus" --config.file=prometheus.yml --storage.tsdb.path=tsdb \
        --web.listen-address=127.0.0.1:9090 >prometheus.log 2>&1 &
    for _ in {1..120}; do
        if command curl -s "$query" | grep '"job":"primer"'; then is_up=true; break; fi
        sleep 0.5
    done
    kill $!
    $is_up
}
