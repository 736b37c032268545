"""Upgrade notes about routes and their settings, on one host."""

from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor

import pytest

from integration.support.cluster import NETWORK
from integration.support.host import wait_for
from integration.support.links import inside
from integration.support.routes.application import IMAGE
from integration.upgrades.notes.scenarios import results
from integration.upgrades.notes.swarm import service, swarm_of

OFFICE = "192.0.2.0/24"
ALLOW = f"swarmd.route.allow={OFFICE}"


def timeline(release):
    with swarm_of(release) as swarm:
        swarm.manager.inside("sh", "-c", "echo 10 >/proc/sys/net/unix/max_dgram_qlen")
        swarm.ctl(f"swarm update --route-trusted-proxy-add {NETWORK}")
        swarm.create(
            "web",
            "--route open.test:80 --route office.test:80 --route lan.test:80 "
            f"--label swarmd.route.allow.office.test={OFFICE} --label swarmd.route.allow.lan.test={NETWORK}",
        )
        yield swarm
        # Last, because deploys would wait for this CA.
        swarm.ctl(
            "swarm update --acme-email ops@shop.test --acme-directory https://127.0.0.1:1/dir"
        )
        yield swarm


def roll_back_over(swarm, name, label):
    """The route's status afterwards, and whether the rollback has named the label."""
    swarm.create(name, f"--route {name}.test:80")
    swarm.ctl(f"service update -q --env-add BUILD=2 --label-add {label} {name}")
    done = swarm.ctl(f"service rollback -q {name}")
    return swarm.status_of(f"{name}.test"), label.partition("=")[0] in done.stderr


@results(v0_3_0=(200, False), today=(403, True))
def test_a_rollback_keeps_allow(swarm):
    """Going back to an earlier image opened the route to everyone, without a warning."""
    return roll_back_over(swarm, "allowed", ALLOW)


@results(v0_3_0=(200, False), today=(503, True))
def test_a_rollback_keeps_the_maintenance_page_and_warns(swarm):
    """A rollback during maintenance let visitors in. A script that relied on that cannot be told apart."""
    return roll_back_over(swarm, "repaired", "swarmd.route.maintenance=true")


def deploy_over(swarm, name, flags):
    """The route's status afterwards, and whether the deploy has said that it keeps something."""
    services = {"web": service({"swarmd.route": f"{name}.test:80"})}
    swarm.deploy(name, services)
    swarm.ctl(f"service update -q {flags} {name}_web")
    done = swarm.deploy(name, services)
    return swarm.status_of(f"{name}.test"), "keeps settings" in done.stdout + done.stderr


@results(v0_3_0=(200, False), today=(403, True))
def test_a_deploy_keeps_what_a_command_has_set(swarm):
    """A routine deploy of unchanged files opened a route that an operator had closed."""
    return deploy_over(swarm, "kept", f"--label-add {ALLOW}")


@results(v0_3_0=(200, False), today=(401, True))
def test_a_route_without_its_secret_refuses_requests(swarm):
    """The deploy dropped the password together with the secret, and served the route to everyone."""
    swarm.ctl("secret create users -", text="ann:correct-horse")
    return deploy_over(
        swarm, "login", "--secret-add users --label-add swarmd.route.basic-auth=users"
    )


@results(v0_3_0=200, today=503)
def test_a_protected_path_stays_closed_without_its_route(swarm):
    """The service of the shorter route, often the same application, served the path to everyone."""
    admin = service({"swarmd.route": "paths.test/admin:80", "swarmd.route.allow": OFFICE})
    swarm.deploy("paths", {"web": service({"swarmd.route": "paths.test:80"}), "admin": admin})
    assert swarm.status_of("paths.test/admin") == 403
    swarm.ctl("service rm paths_admin")
    swarm.ctl("service update -q --route-add later.test:80 paths_web")  # waits for the router
    return swarm.status_of("paths.test/admin")


@pytest.mark.exhaustive
@results(v0_3_0=True, v0_4_0=False, today=True)
def test_dropping_a_route_ends_its_maintenance(swarm):
    """With 0.4.0 the deploy exited with 0, and the path answered with 503 for ever."""

    def deploy(labels):
        web = {"image": IMAGE, "environment": {"PORT": "80"}, "deploy": {"labels": labels}}
        file = swarm.write_stack("cart", {"web": web}, version="3.8")
        swarm.manager.docker("stack", "deploy", "--resolve-image=never", "-c", str(file), "cart")

    routes = "cart.test:80,cart.test/pay:80"
    deploy({"swarmd.route": routes, "swarmd.route.maintenance.cart.test/pay": "true"})
    wait_for("the site", lambda: swarm.status_of("cart.test") == 200)
    assert swarm.status_of("cart.test/pay") == 503
    deploy({"swarmd.route": "cart.test:80"})
    return swarm.happens(lambda: swarm.status_of("cart.test/pay") == 200, seconds=70)


@results(v0_3_0=200, today=403)
def test_a_task_in_a_trusted_subnet_is_no_proxy(swarm):
    """Any task could pass ``allow`` by naming an allowed address."""
    swarm.create("neighbor", "--network host", "sleep 1d")
    (container,) = swarm.containers("m1", "neighbor")
    pid = swarm.get(f"/containers/{container['Id']}/json")["State"]["Pid"]
    enter = ("nsenter", f"--net=/proc/{pid}/ns/net")
    return swarm.status_of("office.test", "X-Forwarded-For: 192.0.2.1", enter=enter)


@results(v0_3_0=(403, 200), v0_4_0=(200, 308), today=(403, 200))
def test_a_proxy_on_a_node_is_not_the_client(swarm):
    """0.4.0 admitted every visitor with the proxy's address, and redirected HTTPS to itself."""
    node, visitor = inside(swarm.manager.name), "X-Forwarded-For: 203.0.113.9"
    return (
        swarm.status_of("lan.test", visitor, enter=node),
        swarm.status_of("http://open.test", visitor, "X-Forwarded-Proto: https", enter=node),
    )


@results(v0_4_0=200, today=401)
def test_an_escaped_hash_is_no_password(swarm):
    """Anyone who had seen the hash, as in a compose file, could log in with its text."""
    line = f"ann:$$apr1$$saltsalt$${'a' * 21}."
    swarm.ctl("secret create hashes -", text=line)
    swarm.create(
        "hashed", "--route hashed.test:80 --secret hashes --label swarmd.route.basic-auth=hashes"
    )
    return swarm.status_of(
        "hashed.test", f"Authorization: Basic {b64encode(line.encode()).decode()}"
    )


@results(v0_4_0=202, today=200)
def test_a_client_cannot_send_an_identity_header(swarm):
    """An application that trusts ``X-WebAuth-User`` took any user for the one that the client named."""
    respond = (
        'status=200; while read -r name value && [ -n "$value" ]; do '
        '[ "$name" != x-webauth-user: ] || status=202; done; '
        r'printf "HTTP/1.0 $status OK\r\nContent-Length: 0\r\n\r\n"'
    )
    flags = "--route identity.test:80 --label swarmd.route.auth=web:80"
    swarm.create("identity", flags, f"nc -ll -p 80 -e sh -c '{respond}'")
    return swarm.status_of("identity.test", "X-WebAuth-User: admin")


@results(v0_3_0=10, today=512)
def test_a_router_lengthens_datagram_queues(swarm):
    """With the kernel's default, a burst of requests loses lines of HAProxy's log."""
    return int(swarm.manager.inside("cat", "/proc/sys/net/unix/max_dgram_qlen").stdout)


@results(v0_3_0=200, today=308)
def test_the_acme_challenge_of_an_application_is_routed(swarm):
    """The router answered with the swarm's key, so the application's own order always failed."""
    yield
    path = "http://open.test/.well-known/acme-challenge"
    wait_for("the account", lambda: swarm.status_of(f"{path}/swarmd-check-{'a' * 30}") == 200)
    return swarm.status_of(f"{path}/{'a' * 43}")


@pytest.mark.exhaustive
@results(v0_3_0=(0, 1), today=(0, 0))
def test_a_wildcard_grant_permits_the_wildcard_route(swarm):
    """0.3.0 had no wildcard routes. The grant already let its stack take each free name below it."""
    ctl = swarm.pipeline("preview", "--allow-host *.preview.test --allow-image site")

    def exit_code(host):
        file = swarm.write_stack("preview", {"web": service({"swarmd.route": f"{host}:80"})})
        return ctl(f"stack deploy --detach -c {file} preview").returncode

    return exit_code("a.preview.test"), exit_code("*.preview.test")


@pytest.mark.exhaustive
@results(v0_3_0=0, today=1)
def test_status_reports_a_failing_route(swarm):
    """``status`` said "No problems" while every request failed."""
    swarm.create("failing", "--route failing.test:80 --env FAIL=100")

    def is_reported():
        assert swarm.status_of("failing.test") == 500
        return swarm.kinds("failing")

    swarm.happens(is_reported, seconds=90)
    return swarm.ctl("status failing", check=False).returncode


@pytest.mark.exhaustive
@results(v0_3_0=0, today=1)
def test_an_update_does_not_pass_its_error_limit_during_an_outage(swarm):
    """A release that had not answered a single request passed the check."""
    flags = "--replicas 2 --env FAIL=100 --max-error-rate 2% --update-deadline 45s"
    swarm.create("outage", f"--route outage.test:80 {flags}")
    with ThreadPoolExecutor(1) as pool:
        update = pool.submit(swarm.ctl, "service update -q --env-add BUILD=2 outage", check=False)
        wait_for(
            "the update", lambda: swarm.status_of("outage.test") and update.done(), seconds=180
        )
    return update.result().returncode


@pytest.mark.exhaustive
@results(v0_3_0=(0, False), v0_4_0=(1, False), today=(1, True))
def test_a_dependency_of_a_running_service_stays_awake_with_a_warning(swarm):
    """0.3.0 stopped a service that another one was using: only routed requests wake it. 0.4.0 did not warn."""
    needed, unused = (
        service({"swarmd.route": f"{name}.test:80", "swarmd.sleep.after": after})
        for name, after in (("needed", "10s"), ("unused", "40s"))
    )
    done = swarm.deploy(
        "nap", {"needed": needed, "unused": unused, "busy": service(depends_on=["needed"])}
    )
    wait_for("the later one to sleep", lambda: not swarm.manager.running("nap_unused"), seconds=180)
    return len(swarm.manager.running("nap_needed")), "never sleeps" in done.stderr
