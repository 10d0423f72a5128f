"""Turns results into the charts, and into the parts of docs/performance.md and the README that stand between markers."""

import re
import textwrap
from operator import itemgetter

from figures import chart, compare, grouped, has_failed, markdown, number, table
from programs import MOSQUITTO_EACH_CHANGE

FAULTS = ("lost", "doubled", "reordered", "refused", "unacknowledged", "unsent")
MARKED = re.compile(r"(<!-- measured: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
RATE = itemgetter("rate")
CPU = itemgetter("cpu_seconds_per_million")


def megabytes(field):
    return lambda run: run[field] / 1e6


def rate_and_cost(runs, rate, cpu):
    """Returns two lists with a comparison for each row."""
    rows = grouped(runs, "row").items()
    rates = [compare(own, row, rate, more_is_better=True) for row, own in rows]
    return rates, [compare(own, row, cpu) for row, own in rows]


def latencies(runs):
    def percentile(name):
        return lambda run: run["latency"][f"{name}_ms"]

    return [
        compare(own, f"{row}, {name}", percentile(name), "ms")
        for row, own in grouped(runs, "row").items()
        for name in ("p50", "p99")
    ]


def footprint(idle, connected):
    clients = connected[0]["row"]
    return [
        compare(idle, "binary size", megabytes("program_bytes"), "MB"),
        compare(idle, "idle memory, resident", megabytes("resident_bytes"), "MB"),
        compare(idle, "idle memory, excluding mapped files", megabytes("anonymous_bytes"), "MB"),
        compare(connected, f"memory with {clients}", lambda run: run["broker"]["memory_bytes"] / 1e6, "MB"),
        compare(connected, "memory per client", lambda run: run["broker"]["memory_bytes_per_connection"] / 1e3, "kB"),
        compare(connected, "connections per second", itemgetter("connects_per_second"), more_is_better=True),
    ]


def durability(single, killed):
    # A broker that has lost everything starts with an empty store.
    with_backlog = [run for run in killed if run["lost"] < run["acknowledged"]]
    return [
        compare(killed, "messages per second, 1,000 in flight", itemgetter("acknowledged_per_second"), more_is_better=True),
        compare(single, "messages per second, one in flight", itemgetter("sent_per_second"), more_is_better=True),
        compare(killed, "acknowledged messages lost per kill", lambda run: round(run["lost"] / run["kills"])),
        compare(with_backlog, "recovery time", lambda run: run["seconds_to_serve"] * 1e3, "ms"),
    ]


def backlog(runs):
    return [
        compare(runs, "messages stored per second", itemgetter("filled_per_second"), more_is_better=True),
        compare(runs, "peak memory, excluding mapped files", megabytes("memory_bytes"), "MB"),
        compare(runs, "bytes on disk per payload byte", itemgetter("disk_per_payload_byte")),
        compare(runs, "recovery time", lambda run: run["start_seconds"] * 1e3, "ms"),
    ]


def wear(runs):
    rows = grouped([run for run in runs if run["name"] != "floor"], "row")
    return [compare(own, row, kib_per_message, "KiB") for row, own in rows.items()]


def kib_per_message(run):
    return run["written_bytes"] / 1024 / max(run["messages"], 1)


def comparisons(runs):
    """Returns the title and the comparisons of each table in which Primer has a peer, by the name of its marker."""
    rates, costs = rate_and_cost(
        runs["throughput"], itemgetter("received_per_second"), lambda run: run["broker"]["cpu_seconds_per_million"]
    )
    bridge_rates, bridge_costs = rate_and_cost(runs["bridge"], RATE, CPU)
    rule = [
        compare(runs["rule"], "messages per second", RATE, more_is_better=True),
        compare(runs["rule"], "CPU seconds per million messages", CPU),
    ]
    return {
        "throughput": ("Messages per second", rates),
        "cpu": ("CPU seconds per million messages", costs),
        "latency": ("Latency", latencies(runs["latency"])),
        "footprint": ("Footprint", footprint(runs["footprint"], runs["connections"])),
        "durable": ("With persistence", durability(runs["durable"], runs["crash"])),
        "backlog": (f"Backlog of {runs['backlog'][0]['row']}", backlog(runs["backlog"])),
        "rule": (f"Rule, {runs['rule'][0]['row']}", rule),
        "bridge": ("Bridge, messages per second", bridge_rates),
        "bridge_cpu": ("Bridge, CPU seconds per million messages", bridge_costs),
        "wear": ("Data written per message", wear(runs["wear"])),
    }


def losses(tables):
    rows = []
    for title, own in tables.values():
        for one in own:
            if peer := one.best_peer():
                rows.append([f"{title}: {one.label}", one.text("Primer"), f"{peer}: {one.text_with_ratio(peer)}"])
    total = sum(len(own) for _, own in tables.values())
    summary = f"Another broker outperformed Primer in {len(rows)} of the {total} rows on this page."
    return f"{summary}\n\n{markdown(['', 'Primer', 'Best result'], rows, '---')}" if rows else summary


def faults(runs):
    rows = []
    for section, section_runs in runs.items():
        for row, row_runs in grouped(section_runs, "row").items():
            for name, own in grouped(row_runs, "name").items():
                if found := faults_of(own):
                    rows.append([name, f"{section}: {row}", "; ".join(found)])
    culprits = {row[0] for row in rows}
    summary = "**Primer had faults in this run.**" if "Primer" in culprits else "Primer had no faults in this run."
    if not rows:
        return "No broker had any faults in this run."
    return f"{summary}\n\n{markdown(['Broker', 'Workload', 'Total across runs'], rows, '---')}"


def faults_of(runs):
    sums = {fault: sum(run.get(fault, 0) for run in runs) for fault in FAULTS}
    errors = []
    for run in runs:
        errors += [run.get("failure"), *run.get("failures", []), *(error for error, _ in run.get("errors", []))]
    distinct = dict.fromkeys(" ".join(error.split()) for error in errors if error)
    return [f"{count:,} {fault}" for fault, count in sums.items() if count] + [f"failed: `{error}`" for error in distinct]


def cluster(runs):
    figures = {
        "memory for sessions, MB": megabytes("session_memory_bytes"),
        "disk for messages, MB": megabytes("queue_disk_bytes"),
        "network for messages, MB": megabytes("queue_network_bytes"),
        "CPU seconds for messages": itemgetter("queue_cpu_seconds"),
    }

    def cell(figure, run):
        single = figure(runs[0])
        has_ratio = single and run is not runs[0]
        return number(figure(run)) + (f" ({number(figure(run) / single, digits=2)}×)" if has_ratio else "")

    rows = [[label, *(cell(figure, run) for run in runs)] for label, figure in figures.items()]
    return markdown([runs[0]["row"], *(run["name"] for run in runs)], rows)


def lost_of_acknowledged(run):
    return "failed" if has_failed(run) else f"{run['lost']:,} of {run['acknowledged']:,}"


def readme_table(runs, tables, versions):
    def cells(marker, label):
        [comparison] = [one for one in tables[marker][1] if one.label == label]
        return {name: comparison.text(name) for name in comparison.values}

    def most_durable(texts):
        return {**texts, "mosquitto": texts[MOSQUITTO_EACH_CHANGE]}

    def facts(*texts):
        return dict(zip(("Primer", "mosquitto", "FlashMQ", "NATS"), texts, strict=True))

    in_memory = cells("throughput", "pairs, QoS 1")
    on_disk = most_durable(cells("durable", "messages per second, 1,000 in flight"))
    lost = most_durable({run["name"]: lost_of_acknowledged(run) for run in runs["crash"]})
    ruled = cells("rule", "messages per second")
    with_node_red = f"{ruled['mosquitto with Node-RED']} with Node-RED"
    rows = {
        "MQTT 5.0": facts("yes", "yes", "yes", "no"),
        "Cluster that survives a node failure": facts("from 2 nodes", "no", "no", "from 3 nodes"),
        "QoS 1 messages a second, in memory": {**in_memory, "NATS": f"{in_memory['NATS']}, always on disk"},
        "QoS 1 messages a second, with persistence": on_disk,
        "Acknowledged messages lost to `kill -9`": lost,
        "QoS 1 messages a second through a script": facts(ruled["Primer"], with_node_red, "plugins, no scripts", "no scripts"),
        "Size of the program": cells("footprint", "binary size"),
        "Memory when idle, resident": cells("footprint", "idle memory, resident"),
        "Years in production": facts("none", "many", "several", "many"),
    }
    names = list(in_memory)
    head = [name if name == "Primer" else f"{name} {versions[name].rpartition('.')[0]}" for name in names]
    return markdown(["", *head], [[label, *(texts[name] for name in names)] for label, texts in rows.items()], "---")


def paragraph(text):
    return textwrap.fill(text, 120, break_on_hyphens=False)


def parts(results, runs, tables):
    """Returns the text for each marker."""
    setup = results["throughput"]["setup"]
    dates = " and ".join(sorted({result["date"] for result in results.values()}))
    warning = "**These figures are from a smoke run and are not meaningful.** " if setup["smoke"] else ""
    measured = f"{warning}Measured on {dates}, on one machine with {setup['machine']}."
    versions = ", ".join(f"{name} {version}" for name, version in setup["versions"].items())
    fsync_ms = number(runs["durable"][0]["fsync_seconds"] * 1e3, digits=2)
    [floor] = [run for run in runs["wear"] if run["name"] == "floor"]
    settings = "\n".join(f"# {name}\n{text}" for name, text in setup["settings"].items())
    return {
        **{marker: table(title, own) for marker, (title, own) in tables.items()},
        "setup": paragraph(f"{measured} An fsync takes {fsync_ms} ms. Versions: {versions}."),
        "losses": losses(tables),
        "faults": faults(runs),
        "cluster": cluster(runs["cluster"]),
        "floor": paragraph(
            f"Each run lasts {floor['seconds']:.0f} s. For comparison, a program that only appends each message to a file "
            f"and calls fsync wrote {number(kib_per_message(floor))} KiB per message."
        ),
        "settings": f"```text\n{settings}```",
        "readme": f"{readme_table(runs, tables, setup['versions'])}\n\n{paragraph(measured)}",
    }


def write(results, source, output):
    """Writes the pages of `source` to `output`, with new figures."""
    runs = {section: result["runs"] for section, result in results.items()}
    tables = comparisons(runs)
    texts = parts(results, runs, tables)
    files = {}
    for page in ("README.md", "docs/performance.md"):
        # Each text is taken out, so that one without a marker is noticed.
        files[page] = MARKED.sub(lambda found: f"{found[1]}\n{texts.pop(found[2])}\n\n{found[3]}", (source / page).read_text())
    if texts:
        raise ValueError(f"the pages lack the markers {', '.join(texts)}")
    for marker in ("throughput", "latency", "footprint", "durable"):
        files[f"docs/images/performance-{marker}.svg"] = chart(*tables[marker])
    (output / "docs/images").mkdir(parents=True, exist_ok=True)
    for path, text in files.items():
        (output / path).write_text(text)
