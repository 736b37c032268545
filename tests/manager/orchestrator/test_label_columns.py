"""Each requirement and each rollback rule of the label table is enforced."""

import pytest

from common.errors import ConflictError, InvalidInputError
from common.features import SUPPORTED
from common.labels import table
from common.labels.needs import Condition, Stage
from common.labels.rollback import Rollback
from common.labels.table import LABELS, Target
from common.model.cluster import Cluster
from common.model.container_spec import ContainerSpec, Mount
from common.model.endpoint import EndpointSpec, PortConfig
from common.model.service import Global, ReplicatedJob, ServiceSpec
from common.model.task import NetworkAttachmentConfig, TaskSpec
from common.specs.label_needs import check_needs
from manager.orchestrator.label_rollback import restored, with_autoscaler


def spec(labels, *, volume="", grace=None, network="", **fields):
    mounts = (Mount(source=volume, target="/data"),) if volume else ()
    template = TaskSpec(
        container_spec=ContainerSpec(image="web", mounts=mounts, stop_grace_period_seconds=grace),
        networks=(NetworkAttachmentConfig(target=network),) if network else (),
    )
    labels = {f"swarmd.{name}": text for name, text in labels.items()}
    return ServiceSpec(name="web", labels=labels, task_template=template, **fields)


def check(one, features=SUPPORTED):
    for stage in Stage:
        check_needs(one, stage, Cluster(id="swarm", features=tuple(features)))


JOB = ReplicatedJob()
ROUTE, LEASE, DAILY = (
    {"route": "a.test:80"},
    {"disconnect.stop-after": "30s"},
    {"schedule": "@daily"},
)
MIGRATION, AUTOSCALE, SLEEP = {"migration": "true"}, {"autoscale": "1:3"}, {"sleep.after": "1m"}
STANDBY, FAILOVER = {"volume.standby": "1m"}, {"volume.failover-max-loss": "5m"}
LIMIT, CANARY = {"update.max-error-rate": "2%"}, {"update.canary": "1"}
CHECK = {"rehearse.check": "true"}
PORT = EndpointSpec(ports=(PortConfig(target_port=80),))
REFUSED = [
    (table.DISCONNECT_STOP_AFTER, Condition.SHORT_STOP, spec(LEASE, grace=3601.0), "must stop within 1h"),
    (table.DISCONNECT_REPLACE, Condition.NO_LABEL, spec(LEASE | {"disconnect.replace": "true"}), "mutually exclusive"),
    (table.ROUTE, Condition.NO_JOB, spec(ROUTE, mode=JOB), "a job cannot have a route"),
    (table.ROUTE, Condition.NO_MIGRATION, spec(ROUTE | MIGRATION), "a job cannot have a route"),
    (table.ROUTE, Condition.NO_HOST_NETWORK, spec(ROUTE, network="none"), "on the network none cannot"),
    *((row, Condition.ROUTE, spec({f"{row.name.removeprefix('swarmd.')}.a.test": "x"}),
       ".a.test: the service has no route")
      for row in LABELS if row.name.startswith("swarmd.route.")),
    (table.CANARY, Condition.NO_LABEL, spec(CANARY | LEASE), "a canary is a second copy"),
    (table.CANARY, Condition.NO_JOB, spec(CANARY, mode=JOB), "does not apply to jobs"),
    (table.CANARY_WEIGHT, Condition.ROUTE, spec({"update.canary-weight": "0"}), "use --canary-weight off"),
    (table.MAX_ERROR_RATE, Condition.ROUTE, spec(LIMIT), "needs a route"),
    (table.PROMOTE_IDLE, Condition.LABEL, spec({"update.promote-idle": "false"}), "add --max-error-rate"),
    (table.AUTOSCALE, Condition.REPLICATED, spec(AUTOSCALE, mode=Global()), "needs a replicated service"),
    (table.AUTOSCALE, Condition.NO_SINGLE_WRITER, spec(AUTOSCALE, volume="db"),
     "volume db, which has a single writer (mount it read-only, put {{.Task.Slot}} in"),
    (table.AUTOSCALE_CPU, Condition.LABEL, spec({"autoscale.cpu": "50%"}), "no effect without swarmd.autoscale"),
    (table.AUTOSCALE_REQUESTS, Condition.LABEL, spec(ROUTE | {"autoscale.requests": "5"}), "add --autoscale,"),
    (table.AUTOSCALE_REQUESTS, Condition.ROUTE, spec(AUTOSCALE | {"autoscale.requests": "5"}), "needs a route"),
    (table.SLEEP_AFTER, Condition.REPLICATED, spec(SLEEP | ROUTE, mode=Global()), "needs a replicated service"),
    (table.SLEEP_AFTER, Condition.ROUTE, spec(SLEEP), "needs a route"),
    (table.SLEEP_AFTER, Condition.NO_PUBLISHED_PORT, spec(SLEEP | ROUTE, endpoint_spec=PORT), "a published port"),
    (table.SLEEP_UPTIME_PATH, Condition.LABEL, spec({"sleep.uptime-path": "/up"}), "add --sleep-after"),
    (table.JOB_TIMEOUT, Condition.JOB_OR_MIGRATION, spec({"job.timeout": "1m"}), "only to jobs and migrations"),
    (table.SCHEDULE, Condition.JOB, spec(DAILY), "applies only to jobs"),
    (table.SCHEDULE, Condition.NO_MIGRATION, spec(DAILY | MIGRATION, mode=JOB), "mutually exclusive"),
    (table.SCHEDULE_TIMEZONE, Condition.LABEL, spec({"schedule.timezone": "UTC"}), "needs swarmd.schedule"),
    (table.SCHEDULE_OVERLAP, Condition.LABEL, spec({"schedule.overlap": "forbid"}), "needs swarmd.schedule"),
    (table.SCHEDULE_SUSPEND, Condition.LABEL, spec({"schedule.suspend": "false"}), "needs swarmd.schedule"),
    (table.REHEARSE_CHECK, Condition.JOB, spec(CHECK), "applies only to jobs"),
    (table.REHEARSE_CHECK, Condition.NO_LABEL, spec(CHECK | DAILY, mode=JOB), "once in each rehearsal"),
    (table.REHEARSE_CHECK, Condition.NO_MIGRATION, spec(CHECK | MIGRATION, mode=JOB), "a check runs last"),
    (table.VOLUME_STANDBY, Condition.NO_VALUE, spec(STANDBY | {"disconnect.replace": "true"}, volume="db"),
     "replace=true"),
    (table.VOLUME_STANDBY, Condition.FOLLOWED_VOLUME, spec(STANDBY), "needs a named volume"),
    (table.VOLUME_FAILOVER_MAX_LOSS, Condition.LABEL_NOT_OFF, spec(FAILOVER | LEASE | {"volume.standby": "off"}),
     "add --standby 1m, or --failover-max-loss off"),
    (table.VOLUME_FAILOVER_MAX_LOSS, Condition.LABEL, spec(FAILOVER | STANDBY, volume="db"), "certain to stop"),
    (table.BACKUP_DUMP, Condition.NO_VALUE, spec({"backup.mode": "stop", "backup.dump": "pg_dumpall"}),
     "cannot be combined"),
]  # fmt: skip
ACCEPTED = {
    "no label": spec({}),
    "the shortest lease": spec({"disconnect.stop-after": "1s"}),
    "the longest lease and stop": spec({"disconnect.stop-after": "12h"}, grace=3600.0),
    "no canaries": spec({"update.canary": "0"} | LEASE, mode=JOB),
    "no routes": spec({"route": ","}, mode=JOB),
    "a blank dump": spec({"backup.mode": "stop", "backup.dump": " "}),
    "off": spec(
        dict.fromkeys(AUTOSCALE | SLEEP | LIMIT | STANDBY | FAILOVER, "off"), mode=Global()
    ),
    "an option of a label that is off": spec({"autoscale": "off", "autoscale.cpu": "50%"}),
    "a volume for each slot": spec(AUTOSCALE | SLEEP | ROUTE | LIMIT, volume="db{{.Task.Slot}}"),
    "a failover": spec(STANDBY | FAILOVER | LEASE, volume="db"),
    "a migration with a timeout": spec(MIGRATION | {"job.timeout": "1m"}),
}
NEEDS = [(row, need) for row in LABELS for need in row.needs]
FEATURES = {row.name: need for row, need in NEEDS if need.condition is Condition.FEATURE}


@pytest.mark.parametrize(("row", "condition", "one", "text"), REFUSED)
def test_a_label_is_refused_without_what_it_needs(row, condition, one, text):
    with pytest.raises(InvalidInputError) as caught:
        check(one)
    assert row.name in caught.value.message
    assert text in str(caught.value)


def test_each_requirement_has_a_case():
    expected = [
        (row, need.condition) for row, need in NEEDS if need.condition is not Condition.FEATURE
    ]
    assert [case[:2] for case in REFUSED] == expected


@pytest.mark.parametrize("case", ACCEPTED)
def test_accepted(case):
    check(ACCEPTED[case])


@pytest.mark.parametrize("name", FEATURES)
def test_a_label_needs_its_feature_even_if_it_is_off(name):
    need = FEATURES[name]
    one = ServiceSpec(labels={name: "a.test:80" if name == table.ROUTE.name else "off"})
    error = InvalidInputError if need.other == "standby" else ConflictError
    others = tuple(feature for feature in SUPPORTED if feature != need.other)
    with pytest.raises(error, match=f"needs the feature {need.other},"):
        check_needs(one, need.stage, Cluster(id="swarm", features=others))
    check_needs(one, need.stage, Cluster(id="swarm", features=SUPPORTED))


def test_only_labels_of_services_use_these_columns():
    rows = (row for row in LABELS if row.needs or row.rollback is not Rollback.RESTORED)
    assert [row.name for row in rows if Target.SERVICE not in row.targets] == []


# ----------------------------------------------------------------------------------------- rollbacks

KEPT = {  # the earlier labels, the present value, and what keeps it
    "disconnect.stop-after": ({}, "30s", "rollback"),
    "route.basic-auth": (ROUTE, "users", "rollback"),
    "route.allow": (ROUTE, "10.0.0.0/8", "rollback"),
    "route.maintenance": (ROUTE, "true", "rollback"),
    "route.headers": (ROUTE, "X-Frame-Options: DENY", "rollback"),
    "route.identity-headers": (ROUTE, "X-User", "rollback"),
    "route.rate-limit": (ROUTE, "20/10s", "rollback"),
    "update.max-error-rate": (ROUTE, "2%", "rollback"),
    "autoscale": ({}, "1:3", "amendment"),
    "autoscale.cpu": (AUTOSCALE, "50%", "amendment"),
    "autoscale.requests": (AUTOSCALE | ROUTE, "5", "amendment"),
    "schedule.suspend": (DAILY, "true", "rollback"),
    "volume.standby": ({}, "1m", "rollback"),
    "volume.failover-max-loss": (STANDBY | LEASE, "5m", "rollback"),
}


@pytest.mark.parametrize("name", [row.name.removeprefix("swarmd.") for row in LABELS])
def test_a_rollback_keeps_only_these_labels(name):
    labels, value, expected = KEPT.get(name, ({}, "1", ""))
    volume = "db" if name.startswith("volume.") else ""
    earlier, present = spec(labels, volume=volume), spec(labels | {name: value}, volume=volume)
    found = {
        "rollback": restored(earlier, present).spec,
        "amendment": with_autoscaler(earlier, present),
    }
    assert found == {one: present if one == expected else earlier for one in found}


NOT_KEPT = {
    "a limit without a route": (spec({}), LIMIT | ROUTE),
    "a part of an autoscaler": (spec({}), AUTOSCALE | ROUTE | {"autoscale.requests": "5"}),
    "an autoscaler beside a single writer": (spec({}, volume="db"), AUTOSCALE),
    "a suspension without a schedule": (spec({}), DAILY | {"schedule.suspend": "true"}),
    "a resumption": (
        spec(DAILY | {"schedule.suspend": "true"}),
        DAILY | {"schedule.suspend": "false"},
    ),
}


@pytest.mark.parametrize("case", NOT_KEPT)
def test_a_rollback_does_not_keep(case):
    earlier, labels = NOT_KEPT[case]
    assert restored(earlier, spec(labels)).spec == with_autoscaler(earlier, spec(labels)) == earlier


def test_the_removal_of_an_autoscaler_applies_to_earlier_revisions():
    assert with_autoscaler(spec(AUTOSCALE), spec({})) == spec({})
