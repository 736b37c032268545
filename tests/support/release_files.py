"""The compose files of ``release_operator``, and the random edits between two releases."""

import itertools
import random
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace

from tests.support.operator_oracle import ALLOW

SHOP, ADMIN, API = "shop.test", "shop.test/admin", "api.test"
LIVE, PREVIEW, WIKI = "live.test", "preview.test", "wiki.test"
ROUTES = (SHOP, ADMIN, API, LIVE, PREVIEW, WIKI)
OFFICE = "192.0.2.0/24"
MIGRATE = "migrate"
QUICK, SLOW, FAILING = "exit:1", "exit:40", "crash:2"
"""The images of a migration. The slow one outlasts the lease of a release."""


@dataclass(frozen=True, kw_only=True)
class App:
    """A service with routes."""

    name: str
    routes: tuple[str, ...]
    version: int = 1
    replicas: int = 2
    start_seconds: int = 1
    order: str = "start-first"
    failure_action: str = "rollback"
    is_stateful: bool = False
    is_broken: bool = False
    depends_on: tuple[str, ...] = ()
    """The roles of other services, or ``MIGRATE``."""


@dataclass(frozen=True, kw_only=True)
class Files:
    apps: Mapping[str, App]
    """The key is a role, which a rename keeps."""
    migration: str = ""
    schema: int = 1

    @property
    def is_good(self) -> bool:
        return self.migration != FAILING and not any(app.is_broken for app in self.apps.values())

    @property
    def owners(self) -> dict[str, App]:
        return {route: app for app in self.apps.values() for route in app.routes}

    @property
    def names(self) -> set[str]:
        return {app.name for app in self.apps.values()} | ({MIGRATE} if self.migration else set())

    def with_app(self, role: str, **fields) -> "Files":
        return replace(self, apps={**self.apps, role: replace(self.apps[role], **fields)})

    def compose(self, restricted: Collection[str]) -> dict:
        """The ``restricted`` routes get an allow-list."""
        services = {app.name: self._service(app, restricted) for app in self.apps.values()}
        if self.migration:
            services[MIGRATE] = {
                "image": self.migration,
                "command": [str(self.schema)],
                "deploy": {"restart_policy": {"condition": "none"}},
            }
        return {"services": services, "volumes": {"pages": {}}}

    def _service(self, app: App, restricted: Collection[str]) -> dict:
        labels = {f"{ALLOW}.{route}": OFFICE for route in app.routes if route in restricted}
        if app.routes:
            labels["swarmd.route"] = ",".join(f"{route}:80" for route in app.routes)
        conditions = {
            self.apps[role].name: "service_started" for role in app.depends_on if role != MIGRATE
        }
        if MIGRATE in app.depends_on:
            conditions[MIGRATE] = "service_completed_successfully"
        update = {"monitor": "2s", "order": app.order}
        return {
            "image": f"{'unhealthy' if app.is_broken else 'starts'}:{app.start_seconds}",
            "command": [str(app.version)],
            "volumes": ["pages:/pages"] if app.is_stateful else [],
            "depends_on": {name: {"condition": value} for name, value in conditions.items()},
            "deploy": {
                "replicas": app.replicas,
                "labels": labels,
                "update_config": {**update, "failure_action": app.failure_action},
                "rollback_config": update,
            },
        }

    def __str__(self) -> str:
        apps = (
            f"{app.name} v{app.version}{' broken' * app.is_broken} x{app.replicas} [{' '.join(app.routes)}]"
            for app in self.apps.values()
        )
        migration = [f"{MIGRATE} v{self.schema} {self.migration}"] if self.migration else []
        return "; ".join([*apps, *migration])


class Editor:
    """Draws files. No two edits give the same version."""

    def __init__(self, rng: random.Random) -> None:
        self._rng, self._versions = rng, itertools.count(2)

    def first(self) -> Files:
        """A stack has one or two of three sites, which keeps a run cheap."""
        rng, apps = self._rng, {}
        migration = rng.choice(("", QUICK))

        def add(role: str, *routes: str, needs: tuple[str, ...] = (), **fields) -> None:
            drawn = {
                "replicas": rng.choice((1, 2)),
                "start_seconds": rng.choice((1, 2, 5)),
                "order": rng.choice(("start-first", "start-first", "stop-first")),
                "failure_action": rng.choice(("rollback", "pause")),
                "depends_on": (*needs, MIGRATE) if migration and rng.random() < 0.6 else needs,
            }
            apps[role] = App(name=role, routes=routes, **drawn | fields)

        sites = rng.sample((SHOP, LIVE, WIKI), rng.choice((1, 2)))
        if SHOP in sites:
            add("web", SHOP, ADMIN, needs=rng.choice(((), ("api",))))
            add("api", *rng.choice(((), (API,))))
        if LIVE in sites:
            add("blue", LIVE, replicas=2)
            add("green", PREVIEW, replicas=rng.choice((0, 2, 2)))
        if WIKI in sites:
            add("wiki", WIKI, replicas=1, order="stop-first", is_stateful=True)
        # Only a dependent makes a service a migration.
        is_awaited = any(MIGRATE in app.depends_on for app in apps.values())
        return Files(apps=apps, migration=migration if is_awaited else "")

    def edited(self, files: Files) -> Files:
        """Makes one or two edits to good files. The result is good too."""
        edits: list[Callable[[Files], Files]] = [self._upgrade, self._rename, self._rename]
        edits += [self._swap] * 3 * ("blue" in files.apps)
        edits += [self._move_path] * 2 * ("web" in files.apps)
        for edit in dict.fromkeys(self._rng.sample(edits, self._rng.choice((1, 1, 2)))):
            files = edit(files)
        if files.migration:
            image = self._rng.choice((QUICK, QUICK, QUICK, SLOW))
            files = replace(files, migration=image, schema=next(self._versions))
        return files

    def broken(self, files: Files, before: Files) -> Files:
        """Breaks the migration or a service, preferably an edited one."""
        if files.migration and self._rng.random() < 0.4:
            return replace(files, migration=FAILING)
        running = [role for role, app in files.apps.items() if app.replicas]
        edited = [role for role in running if files.apps[role] != before.apps[role]]
        role = self._rng.choice(running + edited * 2)
        return files.with_app(role, is_broken=True, version=next(self._versions))

    def _upgrade(self, files: Files) -> Files:
        for role in self._rng.sample(list(files.apps), self._rng.randint(1, len(files.apps))):
            files = files.with_app(role, version=next(self._versions))
        return files

    def _rename(self, files: Files) -> Files:
        """The new name sorts before or after the old one, and may have been used before."""
        role = self._rng.choice(list(files.apps))
        names = [name for name in (role, f"a{role}", f"z{role}") if name != files.apps[role].name]
        return files.with_app(role, name=self._rng.choice(names))

    def _swap(self, files: Files) -> Files:
        blue, green = files.apps["blue"], files.apps["green"]
        files = files.with_app("blue", routes=green.routes, replicas=green.replicas)
        files = files.with_app("green", routes=blue.routes, replicas=blue.replicas)
        for role in self._rng.sample(("blue", "green"), self._rng.choice((0, 1, 1, 2))):
            files = files.with_app(role, version=next(self._versions))
        return files

    def _move_path(self, files: Files) -> Files:
        for role in ("web", "api"):
            files = files.with_app(role, routes=tuple(sorted({*files.apps[role].routes} ^ {ADMIN})))
        return files
