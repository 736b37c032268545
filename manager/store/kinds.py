"""The kinds of stored objects, each with its table, feature, handling in a restore and a rollback, and indexes."""

from collections.abc import Collection, Mapping
from typing import Final, get_args

from common.encoding.codec import tagged
from common.features import (
    ACCESS,
    BACKUPS,
    HOSTS,
    METRICS,
    OUTCOMES,
    PROTECTION,
    RECOVERY,
    REWINDS,
    ROLLOUTS,
    ROUTES,
    STANDBY,
    VOLUMES,
)
from common.model.access import Credential, TrustRule
from common.model.backup import Backup, BackupConfig, BackupPart
from common.model.clone import Clone
from common.model.cluster import Cluster
from common.model.config import Config
from common.model.dns import DnsChallenge, DnsName, DnsZone
from common.model.failure import FailureHistory
from common.model.image_tag import ImageTag
from common.model.log_holder import LogHolder
from common.model.network import Network
from common.model.node import Node
from common.model.read_check import ReadCheck
from common.model.recovery import Recovery
from common.model.restore import Restore, VolumeRestore
from common.model.rewind import PointArchive
from common.model.routes import AcmeOrder, RouteFailure, RouteHost, Routing, UserCertificate
from common.model.secret import Secret
from common.model.service import Service
from common.model.stack import Release, Stack, StackPeriod
from common.model.standby import Standby
from common.model.swarm_time import SwarmTime
from common.model.task import Task
from common.model.volume import VolumeCopy, VolumeMove
from common.model.webhook import Webhook
from common.services.jobs import stack_of
from common.services.kept_volumes import kept_volume_keys, release_volume_keys
from common.services.measures import measures_of
from common.services.scaling import sleeping_nodes
from common.services.service_volumes import volume_keys
from manager.store import indexes
from manager.store.tables import ByModel, InRestore, InRollback, Kind, Tables
from manager.store.taken import Taken

COPY, DROP, REBUILD = InRestore.COPY, InRestore.DROP, InRestore.REBUILD
REVERT, KEEP, MERGE = InRollback.REVERT, InRollback.KEEP, InRollback.MERGE

StoredObject = (
    Cluster
    | Node
    | Service
    | Task
    | Secret
    | Config
    | Network
    | VolumeCopy
    | VolumeMove
    | Stack
    | Release
    | ImageTag
    | Webhook
    | Credential
    | TrustRule
    | BackupConfig
    | Backup
    | BackupPart
    | Restore
    | VolumeRestore
    | FailureHistory
    | Recovery
    | Routing
    | RouteHost
    | UserCertificate
    | AcmeOrder
    | Standby
    | ReadCheck
    | LogHolder
    | RouteFailure
    | DnsZone
    | DnsChallenge
    | DnsName
    | Clone
    | SwarmTime
    | StackPeriod
    | PointArchive
)
"""The declared classes, for the type checker and the codec."""


class SwarmTables(Tables):
    """The declarations. Snapshots have the tables in this order, so a new kind goes at the end."""

    def __init__(self) -> None:  # noqa: PLR0915 - a statement for each table and index
        super().__init__()
        declare, index, by_key, by_keys = self._declare, self._index, self._by_key, self._by_keys

        self.clusters = declare(Cluster, "cluster", None, REBUILD, REVERT)

        self.nodes = declare(Node, "node", None, DROP, REVERT)
        self.nodes_by_report = by_keys(Node, indexes.report_keys)

        self.services = declare(Service, "service", None, REBUILD, REVERT)
        self.service_names = index(Service, indexes.Names[Service]())
        self.sorted_service_ids = index(Service, indexes.Prefixes(lambda one: one.id))
        self.sorted_service_names = index(Service, indexes.Prefixes(lambda one: one.spec.name))
        self.services_by_label = by_keys(Service, indexes.labels_of)
        self.services_by_stack = by_keys(Service, lambda one: (stack_of(one),))
        self.services_by_image_word = by_key(Service, indexes.image_word_of)
        self.services_by_ingress_port = by_keys(Service, indexes.ports_of)
        self.services_by_host_port = by_keys(Service, indexes.host_ports_of)
        self.services_by_secret = by_keys(Service, indexes.secrets_of)
        self.services_by_config = by_keys(Service, indexes.configs_of)
        self.services_by_network = by_keys(Service, indexes.networks_of)
        self.services_by_group = by_key(Service, indexes.group_key)
        self.services_by_volume = by_keys(Service, volume_keys)
        self.services_by_kept_volume = by_keys(Service, kept_volume_keys)
        by_labels = index(Service, indexes.LabelIndexes()).by_keys
        self.services_by_dependency = by_labels(indexes.dependencies_of)
        self.services_by_host = by_labels(indexes.hosts_of)
        self.services_by_wildcard = by_labels(
            lambda one: indexes.wildcards_over(indexes.hosts_of(one))
        )
        self.services_by_auth = by_labels(indexes.auth_services_of)
        self.services_by_route = by_labels(indexes.route_names_of)
        self.services_by_measure = by_keys(Service, measures_of)
        self.services_by_sleeping_node = by_keys(Service, sleeping_nodes)
        self.services_by_protection = by_keys(Service, indexes.protecting_stack)

        self.tasks = declare(Task, "task", None, REBUILD, REVERT)
        self.tasks_by_service = by_key(Task, lambda task: task.service_id)
        self.tasks_by_node = by_key(Task, lambda task: task.node_id)
        self.attachment_tasks = index(Task, indexes.AttachmentTasks())
        self.task_ports = index(Task, indexes.ServicesByTask(indexes.ports_of_task, "ports"))
        self.task_networks = index(
            Task, indexes.ServicesByTask(indexes.networks_of_task, "networks")
        )
        index(Task, indexes.UntrackedTasks(self.tasks))

        self.secrets = declare(Secret, "secret", None, COPY, REVERT)
        self.secret_names = index(Secret, indexes.Names[Secret]())

        self.configs = declare(Config, "config", None, COPY, REVERT)
        self.config_names = index(Config, indexes.Names[Config]())

        self.networks = declare(Network, "network", None, COPY, REVERT)
        self.network_names = index(Network, indexes.Names[Network]())
        self.subnets = index(Network, Taken())
        self.ingress = index(Network, indexes.IngressNetwork(self.networks))

        self.copies = declare(VolumeCopy, "volume", VOLUMES, DROP, MERGE)
        self.copies_by_name = by_key(VolumeCopy, lambda copy: copy.name)
        self.copies_by_node = by_key(VolumeCopy, lambda copy: copy.node_id)
        self.copies_by_host = by_key(VolumeCopy, indexes.host_key)
        self.copies_by_service = by_keys(VolumeCopy, indexes.claiming_services)
        self.copies_by_stack = by_key(VolumeCopy, indexes.stack_of_claimed)
        self.claims = index(VolumeCopy, indexes.Claims())

        self.moves = declare(VolumeMove, "volume_move", VOLUMES, DROP, MERGE)
        self.moves_by_node = by_keys(VolumeMove, lambda move: (move.source_id, move.target_id))
        self.moves_by_volume = by_keys(VolumeMove, lambda move: move.volumes)

        self.stacks = declare(Stack, "stack", ROLLOUTS, COPY, REVERT)
        self.protected_stacks = by_keys(Stack, lambda one: (one.id,) if one.protection else ())

        self.releases = declare(Release, "release", ROLLOUTS, COPY, REVERT)
        self.releases_by_volume = by_keys(Release, release_volume_keys)

        self.image_tags = declare(ImageTag, "image_tag", ROLLOUTS, COPY, REVERT)

        self.webhooks = declare(Webhook, "webhook", METRICS, COPY, REVERT)

        self.credentials = declare(Credential, "credential", ACCESS, COPY, REVERT)

        self.trust_rules = declare(TrustRule, "trust_rule", ACCESS, COPY, REVERT)

        self.backup_configs = declare(BackupConfig, "backup_config", BACKUPS, REBUILD, REVERT)

        self.backups = declare(Backup, "backup", BACKUPS, REBUILD, MERGE)

        self.backup_parts = declare(BackupPart, "backup_part", BACKUPS, DROP, MERGE)
        self.parts_by_backup = by_key(BackupPart, lambda part: part.backup_id)
        self.parts_by_assigned_node = by_key(BackupPart, indexes.assigned_node)

        self.restores = declare(Restore, "restore", BACKUPS, REBUILD, KEEP)

        self.volume_restores = declare(VolumeRestore, "volume_restore", BACKUPS, REBUILD, KEEP)
        self.volume_restores_by_restore = by_key(VolumeRestore, lambda one: one.restore_id)
        self.volume_restores_by_name = by_key(VolumeRestore, lambda one: one.name)
        self.volume_restores_by_kept_name = by_key(VolumeRestore, lambda one: one.keeps_as)
        self.volume_restores_by_assigned_node = by_key(VolumeRestore, indexes.assigned_node)
        self.volume_restores_by_service = by_keys(VolumeRestore, lambda one: one.services)

        self.failure_histories = declare(FailureHistory, "failure_history", OUTCOMES, DROP, REVERT)

        self.recoveries = declare(Recovery, "recovery", RECOVERY, DROP, KEEP)

        self.routings = declare(Routing, "routing", ROUTES, COPY, REVERT)

        self.route_hosts = declare(RouteHost, "route_host", ROUTES, COPY, REVERT)
        self.hosts_by_wildcard = by_keys(RouteHost, lambda one: indexes.wildcards_over([one.id]))

        self.user_certificates = declare(UserCertificate, "user_certificate", ROUTES, COPY, REVERT)
        self.user_certificates_by_host = by_keys(UserCertificate, lambda one: one.hosts)

        self.acme_orders = declare(AcmeOrder, "acme_order", ROUTES, COPY, KEEP)
        self.acme_orders_by_host = by_key(AcmeOrder, lambda order: order.host)
        self.acme_orders_by_domain = by_key(AcmeOrder, lambda order: order.domain)
        self.acme_orders_by_hour = by_keys(AcmeOrder, lambda order: (order.hour,))

        self.standbys = declare(Standby, "standby", STANDBY, DROP, KEEP)
        self.standbys_by_stack = by_keys(
            Standby, lambda item: (item.stack,) if item.stack and item.volumes else ()
        )
        self.standbys_by_source = by_key(Standby, lambda one: one.source_id)
        self.standbys_by_target = by_key(Standby, lambda one: one.target_id)
        self.standbys_by_volume = by_keys(Standby, lambda one: one.names)

        self.read_checks = declare(ReadCheck, "read_check", PROTECTION, DROP, KEEP)
        self.read_checks_by_subject = by_key(ReadCheck, lambda one: one.subject_id)
        self.read_checks_by_node = by_key(ReadCheck, lambda one: one.node_id)

        self.log_holders = declare(LogHolder, "log_holder", PROTECTION, DROP, KEEP)
        self.route_failures = declare(RouteFailure, "route_failure", PROTECTION, DROP, KEEP)

        self.dns_zones = declare(DnsZone, "dns_zone", PROTECTION, COPY, KEEP)
        self.dns_challenges = declare(DnsChallenge, "dns_challenge", PROTECTION, COPY, KEEP)
        self.dns_names = declare(DnsName, "dns_name", PROTECTION, COPY, KEEP)

        self.clones = declare(Clone, "clone", PROTECTION, COPY, KEEP)
        self.clones_by_name = by_keys(Clone, lambda one: one.stack_names)
        self.clones_by_source = by_key(Clone, lambda one: one.source)

        self.times = declare(SwarmTime, "swarm_time", HOSTS, COPY, KEEP)

        self.periods = declare(StackPeriod, "stack_period", REWINDS, DROP, KEEP)
        self.periods_by_stack = by_keys(StackPeriod, lambda period: (period.stack,))

        self.archives = declare(PointArchive, "point_archive", REWINDS, DROP, KEEP)
        self.archives_by_stack = by_key(PointArchive, lambda archive: archive.stack)
        self.ended_archives = by_keys(
            PointArchive, lambda archive: (archive.stack,) if archive.ended_at else ()
        )
        self.archives_by_party = by_keys(
            PointArchive, lambda archive: (archive.node_id, archive.successor_id)
        )


KINDS: Final[Mapping[str, Kind[StoredObject]]] = {one.table: one for one in SwarmTables().kinds()}
"""By table name."""
KIND_OF: Final[Mapping[type, Kind[StoredObject]]] = ByModel(
    (kind.model, kind) for kind in KINDS.values()
)
"""By class; raises ``TypeError`` for one that is not declared."""

if _unmatched := KIND_OF.keys() ^ get_args(StoredObject):
    raise TypeError(f"a kind needs a place in StoredObject and a table of its own: {_unmatched}")
tagged(*KIND_OF)


def check_computed(handling: InRestore | InRollback, tables: Collection[str]) -> None:
    """Checks that a restore or a rollback has computed exactly the tables that are declared so."""
    declared = {
        one.table for one in KINDS.values() if handling in (one.in_restore, one.in_rollback)
    }
    if unmatched := declared.symmetric_difference(tables):
        raise TypeError(
            f"a table is computed if and only if it is declared {handling}: {unmatched}"
        )
