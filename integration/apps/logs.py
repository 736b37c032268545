"""The step ``logs``: the guide's recipe ships the lines of every node to a second rsyslog."""

import json
import re

from integration.apps import recipes
from integration.apps.progress import say, until
from integration.apps.trial import SETTLE_SECONDS_MAX, Trial

HEADING = "Ship logs to a collector"
PORT = "5514"
STACK = """
services:
  collector:
    image: rsyslog/rsyslog
    command: rsyslogd -n -i NONE -f /collector.conf
    configs: [collector.conf]
    ports: ["{port}:514"]
  printer:
    image: busybox:latest
    command: sh -c 'echo $$LINE; exec sleep 1000000'
    init: true
    environment: {{LINE: before}}
    deploy: {{mode: global}}
    {logging}
configs:
  collector.conf:
    content: |
      module(load="imtcp")
      input(type="imtcp" port="514")
      template(name="line" type="string" string="%hostname% %msg%\\n")
      action(type="omfile" file="/received" template="line")
"""


def ship_logs(trial: Trial) -> None:
    swarm, admin = trial.swarm, trial.swarm.admin

    def expect(line: str) -> None:
        def has_arrived() -> bool:
            received = admin.ctl(
                "exec", "sink_collector.1", "grep", "sink_printer", "/received", check=False
            )
            messages = (one.split(" ", 1) for one in received.splitlines())
            return set(swarm.host_names) == {
                host
                for host, message in messages
                if (entry := json.loads(message))["log"] == f"{line}\n"
                and entry["attrs"]["tag"].startswith("sink_printer.")
            }

        until(f"the line {line!r} of every node", has_arrived, SETTLE_SECONDS_MAX)
        say(f"  the collector has the line {line!r} of every node")

    def print_in_new_tasks(line: str) -> None:
        admin.ctl("service", "update", "--env-add", f"LINE={line}", "sink_printer")

    logging = re.search(r"^logging: .*", recipes.section(HEADING), re.MULTILINE)[0]
    admin.ctl("stack", "deploy", "-c", "-", "sink", text=STACK.format(port=PORT, logging=logging))
    admin.ctl("service", "scale", "sink_collector=0")
    (deploy,) = recipes.blocks(HEADING)
    recipes.follow(
        deploy,
        admin.shell,
        COLLECTOR=swarm.outside.addresses[0],
        COLLECTOR_PORT=PORT,
        DATA_ROOT=str(swarm.hosts["m1"].data_root).replace("/m1/", "/{{.Node.Hostname}}/"),
    )
    admin.ctl("service", "scale", "sink_collector=1")
    expect("before")
    print_in_new_tasks("after")
    expect("after")
    trial.expect_problems("logs")
    admin.ctl("stack", "rm", "logs", "sink")
