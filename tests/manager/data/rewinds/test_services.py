"""What a rewind does to migrations, settings and secrets, and which services a restore point has."""

import pytest

from tests.support.rewind_operator import BEFORE_2, UNDO, compose


def test_an_undone_migration_runs_with_the_next_deploy_unless_the_rewind_is_undone(released):
    site, operator = released(compose(1), compose(2))
    assert operator.rewind(BEFORE_2)
    assert (site.schema(), site.versions()["web"]) == ({1}, 1)
    assert operator.rewind(UNDO)
    assert "undone already" in operator.refusal("stack rewind -y --undo shop")
    operator.release(compose(2))
    assert (site.schema(), site.hosts.migrated) == ({1, 2}, [1, 2])
    assert operator.rewind(BEFORE_2)
    operator.release(compose(1))
    assert site.hosts.migrated == [1, 2]
    operator.release(compose(2))
    assert (site.schema(), site.hosts.migrated) == ({1, 2}, [1, 2, 2])


def test_a_failed_migration_prints_the_command_and_points_continue(released):
    site, operator = released()
    assert (
        "stack rewind --before-release 2 shop" in operator.deploy(compose(2, broken="migrate"))[1]
    )
    site.wait(70)
    assert (operator.points()[-1]["Release"], site.schema()) == (2, {1, 2})


@pytest.mark.parametrize("is_renamed", [True, False])
def test_an_undo_starts_nothing_that_waited_for_a_failed_migration(released, is_renamed):
    broken = compose(2, broken="migrate", is_renamed=is_renamed)
    site, operator = released(compose(1), broken)
    assert operator.rewind(BEFORE_2)
    assert operator.rewind(UNDO)
    assert max(site.versions().values()) == 1
    operator.release(broken)
    assert site.hosts.migrated == [1, 2, 2]


def test_a_migration_that_ran_during_the_point_counts_as_not_run(released):
    site, operator = released()
    slow = compose(2)
    slow["services"]["migrate"]["image"] = "exit:10"
    operator.deploy(slow, "--detach")
    operator.release(compose(3))
    assert operator.rewind(("--before-release", "3"))
    assert site.versions()["web"] == 1
    operator.release(slow)
    assert site.hosts.migrated == [1, 2, 3, 2]


def test_a_rewind_that_is_given_up_does_not_hide_a_release_that_stopped_halfway(released):
    site, operator = released(compose(1), compose(2, broken="migrate", is_renamed=True))
    status = "status", "--format", "{{.Type}} {{.Name}}"
    assert "stack shop" in site.swarmctl(*status)[1]
    assert not operator.rewind(BEFORE_2, operator.full_disk)
    assert "stack shop" in site.swarmctl(*status)[1]


def test_a_rename_goes_back_with_the_present_passwords_and_access_settings(released, tmp_path):
    def file(version, database, web):
        found = compose(version, is_renamed=web == "www")
        (path := tmp_path / f"users{version}").write_text(f"user{version}:$2y$05${'a' * 53}\n")
        found["secrets"] = {name: {"file": str(path)} for name in ("users", "key")}
        found["services"][database]["secrets"] = ["key"]
        found["services"][web]["secrets"] = ["users"]
        found["services"][web]["deploy"]["labels"]["swarmd.route.basic-auth"] = "users"
        return found

    def secret_of(name):
        [secret] = site.state.service_named(name).spec.task_template.container_spec.secrets
        return site.state.secrets[secret.secret_id].spec.name

    site, operator = released(file(1, "db", "web"))
    key = secret_of("shop_db")
    for version in (2, 3, 4):
        assert operator.deploy(file(version, "store", "www"))[0] == 0
    operator.command("service update -d --label-add swarmd.route.allow=192.0.2.0/24 shop_www")
    users, plan = secret_of("shop_www"), operator.refusal("stack rewind --before-release 2 shop")
    assert [line.strip() for line in plan.splitlines() if "secret" in line] == [
        f"service shop_db goes back to secret {key}"
    ]
    assert "service shop_store is removed" in plan
    assert operator.rewind(BEFORE_2)
    assert (secret_of("shop_db"), secret_of("shop_web")) == (key, users)
    assert site.state.service_named("shop_web").spec.labels["swarmd.route.allow"] == "192.0.2.0/24"


def test_the_plan_names_the_routes_that_are_removed(released):
    site, operator = released()
    file = compose(2, is_renamed=True)
    file["services"]["www"]["deploy"]["labels"]["swarmd.route"] += ",new.test:80"
    assert operator.deploy(file)[0] == 0
    plan = operator.refusal("stack rewind --before-release 2 shop").splitlines()
    assert [line for line in plan if line.startswith("  route")] == ["  route new.test is removed"]
    assert operator.rewind(BEFORE_2)
    assert [*site.state.services_by_host.keys()] == ["shop.test"]


def test_a_point_has_the_changes_of_other_clients(released):
    site, operator = released()

    def update(image):
        operator.command(f"service update -d --no-resolve-image --image {image} shop_web")

    site.wait(60)
    update("web:hotfix")
    site.wait(70)
    update("web:later")
    site.wait(15)
    assert "from image web:later to web:hotfix" in operator.refusal("stack rewind --at 16s shop")
    assert "from image web:later to web:1" in operator.refusal("stack rewind --at 85s shop")


def test_points_outlast_the_removal_of_the_services(released):
    site, operator = released(compose(1), compose(2))
    time = operator.points()[0]["Time"]
    operator.command("stack rm shop")
    assert "deploy it first" in operator.refusal(f"stack rewind -y --at {time} shop")
    operator.release(compose(2))
    operator.command(f"stack rewind -y --at {time} shop")
    assert (site.schema(), site.versions()["web"]) == ({1}, 1)


def test_a_later_volume_is_named_and_stays(released):
    later = compose(2)
    later["volumes"]["logs"] = {}
    later["services"]["uploads"]["volumes"].append("logs:/logs")
    site, operator = released(compose(1), later)
    rows = site.rows_in_use("shop_logs")
    output = operator.command("stack rewind -y --before-release 2 shop")
    assert "volume shop_logs is not rewound" in output
    operator.command("stack rewind -y --undo shop")
    assert rows <= site.rows_in_use("shop_logs")


def test_the_database_stops_after_the_requests_however_long_they_may_take(released):
    slow = compose(2)
    slow["services"]["web"] |= {"image": "slow:100", "stop_grace_period": "2m"}
    site, operator = released(compose(1), slow)

    def check_order():
        assert site.versions().keys() == {"db", "uploads", "web"}

    assert operator.rewind(BEFORE_2, check_order, seconds=99)
