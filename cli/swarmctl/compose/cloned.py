"""A planned stack as a clone gets it, through the transform that the leader applies to stored specs. Pure."""

from collections.abc import Mapping
from dataclasses import replace

from cli.swarmctl.compose.faults import Fault, Place
from cli.swarmctl.compose.stack import NAMESPACE_LABEL, Json, Payload, Stack
from common.model.container_spec import Driver
from common.model.engine_json import parse, render
from common.model.network import NetworkSpec
from common.model.service import ServiceSpec
from common.services.clone_refusals import network_refusals, raise_refusals, refusals
from common.services.clones import (
    Copies,
    Naming,
    cloned_network,
    cloned_spec,
    default_network,
    volume_names,
)
from common.services.depends_on import known_dependencies


def cloned_stack(stack: Stack, naming: Naming, *, allows_outbound: bool, strips: bool) -> Stack:
    """The stack to deploy on a clone; its warnings are only those of the transform.

    With ``strips`` it was planned for the source, with its images pinned. Without, it was planned for the clone.

    Raises:
        InvalidInputError: with everything that a clone cannot have.
    """
    specs = [parse(ServiceSpec, one) for one in stack.services.values()]
    networks = [_network_spec(one) for one in stack.networks.values()]
    refused = [*map(refusals, specs), *map(network_refusals, networks)]
    raise_refusals(naming.source, (text for texts in refused for text in texts))
    names = naming.of_all("service", stack.services, strips=strips)
    naming.of_all("volume", (name for one in specs for name in volume_names(one)), strips=strips)
    copies = Copies(
        default_network=naming.default_network,
        networks=naming.of_all("network", stack.networks, strips=strips),
        secrets=dict.fromkeys(stack.secrets, ""),
        configs=dict.fromkeys(stack.configs, ""),
    )
    cloned = [cloned_spec(one, naming, copies, strips=strips) for one in specs]
    networks = [
        cloned_network(one, naming, allows_outbound=allows_outbound, strips=strips)
        for one in networks
    ]
    joined = {one.target for spec, _ in cloned for one in spec.task_template.networks}
    if naming.default_network in joined - {one.name for one in networks}:
        networks.append(default_network(naming, allows_outbound=allows_outbound))
    ordered = {names[name] for name in stack.dependencies.keys() & names.keys()}
    return Stack(
        name=naming.name,
        services={spec.name: render(spec) for spec, _ in cloned},
        networks={one.name: _network_request(one) for one in networks},
        secrets=_payloads("secret", stack.secrets, naming, strips=strips),
        configs=_payloads("config", stack.configs, naming, strips=strips),
        external={**stack.external, "networks": frozenset(), "volumes": frozenset()},
        dependencies={
            spec.name: known_dependencies(spec.labels) for spec, _ in cloned if spec.name in ordered
        },
        warnings=tuple(Fault(Place(), "", text) for _, texts in cloned for text in texts),
        is_clone=True,
    )


def _network_spec(request: Json) -> NetworkSpec:
    return NetworkSpec(
        name=request["Name"],
        labels=request["Labels"],
        driver=Driver(name=request["Driver"], options=request["Options"]),
        internal=request["Internal"],
        attachable=request["Attachable"],
        ipv6_enabled=request["EnableIPv6"],
    )


def _network_request(spec: NetworkSpec) -> Json:
    return {
        "Name": spec.name,
        "Driver": spec.driver.name,
        "Scope": "swarm",
        "Labels": dict(spec.labels),
        "Options": dict(spec.driver.options),
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "EnableIPv6": spec.ipv6_enabled,
    }


def _payloads(
    noun: str, payloads: Mapping[str, Payload], naming: Naming, *, strips: bool
) -> dict[str, Payload]:
    own = {NAMESPACE_LABEL: naming.name}
    return {
        new: replace(payloads[old], name=new, labels={**payloads[old].labels, **own})
        for old, new in naming.of_all(noun, payloads, strips=strips).items()
    }
