"""Checks the chart's alerts, dashboard and monitors against the manual and the rule tests.

    monitoring.py RENDERED OUTPUT

RENDERED is the output of `helm template`. OUTPUT is a directory that receives files for promtool:
rules.yaml (the alerts) and queries.yaml (the dashboard's queries as recording rules).
"""

import json
import pathlib
import re
import sys
from collections.abc import Iterator

import yaml

ROOT = pathlib.Path(__file__).parents[2]
QUERY_WORDS = {"and", "or", "unless", "bool"}
VARIABLES = {"$__rate_interval": "5m", "$namespace": ".*", "$pvc": ".*"}


def documented_series(manual: str) -> set[str]:
    cells = re.findall(r"^\| ([^|]*)\|", manual, re.MULTILINE)
    return {name for cell in cells for name in re.findall(r"`((?:ballast|openebs)_\w+)`", cell)}


def series_in(query: str) -> set[str]:
    """Every word of a query that is not a label, function, keyword or duration."""
    query = re.sub(r"\{[^}]*\}|\[[^]]*\]", " ", query)
    query = re.sub(r"\b(by|without|on|ignoring|group_left|group_right) *\([^)]*\)", " ", query)
    return set(re.findall(r"\b[a-zA-Z_][\w:]*(?![\w:]|\s*\()", query)) - QUERY_WORDS


def anchors(markdown: str) -> set[str]:
    headings = re.findall(r"^#+ (.*)", markdown, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def firing_labels() -> dict[str, set[str]]:
    """The label names with which each alert is expected to fire in its test."""
    found = {}
    for case in yaml.safe_load((ROOT / "tests/monitoring/alerts.yaml").read_text())["tests"]:
        for test in case["promql_expr_test"]:
            name = re.search(r'ALERTS\{alertname="(\w+)", alertstate="firing"', test["expr"])[1]
            for sample in test["exp_samples"]:
                found.setdefault(name, set()).update(re.findall(r"(\w+)=", sample["labels"]))
    return found


def alert_faults(alerts: list[dict], manual: str) -> Iterator[str]:
    sections, tested = anchors((ROOT / "docs/runbook.md").read_text()), firing_labels()
    for alert in alerts:
        name, notes = alert["alert"], alert["annotations"]
        if name not in tested:
            yield f"{name} has no test in which it fires"
        elif missing := set(re.findall(r"\$labels\.(\w+)", notes["summary"])) - tested[name]:
            yield f"the summary of {name} uses labels that it lacks: {sorted(missing)}"
        if notes["runbook_url"].partition("#")[2] not in sections:
            yield f"{name} links to no section of the runbook: {notes['runbook_url']}"
        if f"`{name}`" not in manual:
            yield f"{name} is not in docs/reference/metrics.md"


def query_faults(queries: list[str], known: set[str]) -> Iterator[str]:
    for query in queries:
        names = series_in(query)
        if not names:
            yield f"no series in: {query}"
        for name in sorted(names):
            if name not in known and re.sub(r"_seconds_(bucket|sum|count)$", "_seconds", name) not in known:
                yield f"unknown series {name} in: {query}"


def monitor_faults(documents: list[dict]) -> Iterator[str]:
    """Each of Ballast's workloads has one monitor, which finds its metrics port."""
    monitors = [document["spec"] for document in documents if document["kind"] == "PodMonitor"]
    for workload in (document for document in documents if document["kind"] in ("Deployment", "DaemonSet")):
        name, template = workload["metadata"]["name"], workload["spec"]["template"]
        labels, container = template["metadata"]["labels"].items(), template["spec"]["containers"][0]
        own = [monitor for monitor in monitors if monitor["selector"]["matchLabels"].items() <= labels]
        address = {entry["name"]: entry.get("value") for entry in container["env"]}.get("BALLAST_METRICS")
        if len(own) != 1 or not address:
            yield f"{name} has {len(own)} monitors and serves metrics on {address}"
            continue
        (endpoint,) = own[0]["podMetricsEndpoints"]
        port = int(address.rpartition(":")[2])
        declared = {entry["containerPort"]: entry["name"] for entry in container.get("ports", [])}
        if template["spec"].get("hostNetwork"):
            if port in declared or f':{port}"' not in json.dumps(endpoint["relabelings"]):
                yield f"{name} must not declare host port {port}, and its monitor must name it"
        elif declared.get(port) != endpoint["port"]:
            yield f"the monitor of {name} does not find port {port}"


def dashboard_queries(dashboard: dict) -> list[str]:
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        queries += re.findall(r"^label_values\((.*), \w+\)$", variable["query"])
    for variable, value in VARIABLES.items():
        queries = [query.replace(variable, value) for query in queries]
    return queries


def main(rendered: str, output: str) -> int:
    documents = [document for document in yaml.safe_load_all(pathlib.Path(rendered).read_text()) if document]
    (spec,) = [document["spec"] for document in documents if document["kind"] == "PrometheusRule"]
    (dashboard,) = [document["data"]["ballast.json"] for document in documents if "ballast.json" in document.get("data", {})]
    rules = [rule for group in spec["groups"] for rule in group["rules"]]
    queries = dashboard_queries(json.loads(dashboard))
    records = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(queries)]
    pathlib.Path(output, "rules.yaml").write_text(yaml.safe_dump(spec))
    pathlib.Path(output, "queries.yaml").write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": records}]}))

    manual = (ROOT / "docs/reference/metrics.md").read_text()
    known = documented_series(manual) | {"up"}
    recorded = {rule["record"] for rule in rules if "record" in rule}
    alerts = [rule for rule in rules if "alert" in rule]
    faults = [
        *alert_faults(alerts, manual),
        *query_faults([alert["expr"] for alert in alerts], known | recorded),
        *query_faults([rule["expr"] for rule in rules if "record" in rule and not rule["expr"].startswith("vector(")], known),
        *query_faults(queries, known),
        *monitor_faults(documents),
    ]
    print("\n".join(faults) or f"{len(alerts)} alerts and {len(queries)} dashboard queries are consistent")
    return 1 if faults or not alerts or not queries else 0


sys.exit(main(*sys.argv[1:]))
