from dataclasses import replace

from common.model.endpoint import EndpointMode, EndpointSpec, PortConfig
from common.model.network import IpamConfig
from common.model.service import Service
from common.model.task import NetworkAttachmentConfig
from common.model.task import TaskState as S
from manager.allocator.loop import AllocatorLoop
from manager.store.changes import Change, ExplainTask, Update
from manager.store.state import State
from manager.store.watch import Changed
from tests.support.builders import NOW, applied, ingress, numbered_ids, service, state_of, task


def wanting(name: str, *, port: int = 0) -> Service:
    return service(name=name, ports=[PortConfig(published_port=port, target_port=80)])


def considered(loop: AllocatorLoop, state: State, key: str) -> tuple[Change, ...]:
    return loop.reconcile(state, key, NOW, numbered_ids()).changes


def given(changes: tuple[Change, ...]) -> list[int]:
    return [
        port.published_port
        for change in changes
        if isinstance(change, Update) and isinstance(change.object, Service)
        for port in change.object.endpoint.ports
    ]


def test_two_services_decided_before_either_is_stored_get_different_ports() -> None:
    state, loop = state_of([ingress(), wanting("a"), wanting("b")]), AllocatorLoop()
    assert [*loop.keys(state)] == ["a", "b"]
    assert given(considered(loop, state, "a")) == [30000]
    assert given(considered(loop, state, "b")) == [30001]


def test_a_port_decided_but_refused_by_the_store_is_given_again() -> None:
    state, loop = state_of([ingress(), wanting("a")]), AllocatorLoop()
    assert given(considered(loop, state, "a")) == [30000]
    assert given(considered(loop, state, "a")) == [30000]


def test_of_two_that_ask_for_one_port_the_second_waits_until_the_first_is_gone() -> None:
    new = task(1, S.NEW, of=wanting("b", port=8080))
    state = state_of([ingress(), wanting("a", port=8080), wanting("b", port=8080), new])
    loop = AllocatorLoop()
    loop.keys(state)
    applied(state, considered(loop, state, "a"))
    waits = considered(loop, state, "b")
    assert [type(change) for change in waits] == [Update, ExplainTask]
    applied(state, waits)
    reason = "port '8080' is already in use by service 'a' (a) as an ingress port"
    assert (state.services["b"].endpoint.err, state.tasks["b.1"].status.err) == (reason, reason)
    assert considered(loop, state, "b") == ()  # it was said

    gone = Changed(state.services["a"], None)
    state.put(state.index + 1, [gone])
    assert list(loop.touched(state, gone)) == ["b"]
    assert given(considered(loop, state, "b")) == [8080]


def test_a_service_without_tasks_says_that_no_address_is_free_until_one_is() -> None:
    state = state_of([ingress("10.0.0.0/30"), wanting("a", port=80), wanting("b", port=81)])
    loop = AllocatorLoop()
    loop.keys(state)
    for name in ("a", "b"):
        applied(state, considered(loop, state, name))
    service = state.services["b"]
    assert service.endpoint.err == "no free address on network ingress (10.0.0.0/30)"
    assert considered(loop, state, "b") == ()
    assert list(loop.touched(state, Changed(wanting("b", port=81), service))) == ["b"]
    told = Changed(replace(service, endpoint=replace(service.endpoint, err="")), service)
    assert list(loop.touched(state, told)) == []

    before = state.networks["ingress"]
    further = (*before.subnets, IpamConfig(subnet="10.0.1.0/24", gateway="10.0.1.1"))
    applied(state, [Update(object=replace(before, subnets=further))])
    assert list(loop.touched(state, Changed(before, state.networks["ingress"]))) == ["b"]
    applied(state, considered(loop, state, "b"))
    endpoint = state.services["b"].endpoint
    assert [one.addr for one in endpoint.virtual_ips] == ["10.0.1.2/24"]
    assert endpoint.err == ""


def test_only_what_is_new_is_allocated() -> None:
    of = service()
    state = state_of([of, task(1, of=of), task(2, S.NEW, of=of)])
    loop = AllocatorLoop()
    loop.keys(state)
    applied(state, considered(loop, state, "web"))
    assert state.tasks["web.2"].status.state == S.PENDING
    assert considered(loop, state, "web") == ()


def test_a_new_service_is_considered_only_if_it_has_ports_or_networks() -> None:
    own = NetworkAttachmentConfig(target="net")
    named = service(name="named")
    joined = replace(named, id="joined", spec=replace(named.spec, networks=(own,)))
    dnsrr = EndpointSpec(mode=EndpointMode.DNSRR)
    robin = replace(named, id="robin", spec=replace(named.spec, endpoint_spec=dnsrr))
    state = state_of([ingress(), named, joined, robin, wanting("a")])
    loop = AllocatorLoop()
    touched = {
        id_: [*loop.touched(state, Changed(None, new))] for id_, new in state.services.items()
    }
    assert touched == {"named": [], "joined": ["joined"], "robin": ["robin"], "a": ["a"]}
    assert considered(loop, state, "named") == ()
