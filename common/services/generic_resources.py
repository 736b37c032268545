"""Parses a node's generic resources: ``GPU=UUID1`` (named) and ``SSD=3`` (discrete). Pure.

A kind with a vendor (``nvidia.com/gpu=0``) is one of the Container Device Interface, and the value is a device's name
there, also when it is a number: a task that gets the resource gets the device.
"""

from collections.abc import Iterable
from typing import Final

from common.model.resources import DiscreteResource, GenericResource, NamedResource

GENERIC_RESOURCES_MAX: Final = 1000
"""Of one node: they are part of each of its registrations."""
_AMOUNT_MAX: Final = 2**63 - 1


def generic_resources(texts: Iterable[str]) -> tuple[GenericResource, ...]:
    """Reads resources; a kind is either counted once, or each of its units has a name of its own.

    Raises:
        ValueError: with the text that is wrong.
    """
    found: dict[GenericResource, None] = {}
    kinds: dict[str, bool] = {}
    for text in texts:
        resource, kind, is_named = _read(text)
        if resource in found or kinds.get(kind, is_named) != is_named:
            raise ValueError(f"{text!r}: {kind} is specified twice, or both as a count and by name")
        if kind in kinds and not is_named:
            raise ValueError(f"{text!r}: the count of {kind} is specified twice")
        kinds[kind] = is_named
        found[resource] = None
    if len(found) > GENERIC_RESOURCES_MAX:
        raise ValueError(f"more than {GENERIC_RESOURCES_MAX} resources")
    return tuple(found)


def is_device_kind(kind: str) -> bool:
    """Whether its units are devices of the Container Device Interface."""
    return "/" in kind


def _read(text: str) -> tuple[GenericResource, str, bool]:
    kind, sign, value = text.partition("=")
    kind, value = kind.strip(), value.strip()
    vendor, slash, device_class = kind.partition("/")
    is_device = is_device_kind(kind)
    plain = _is_plain(vendor) and (not slash or _is_plain(device_class))
    if not (sign and kind and value and plain):
        raise ValueError(f"{text!r} is not of the form NAME=VALUE")
    if is_device or not _is_number(value):
        named = NamedResource(kind=kind, value=value)
        return GenericResource(named_resource_spec=named), kind, True
    amount = int(value)
    if not 0 < amount <= _AMOUNT_MAX:
        raise ValueError(f"{text!r}: the number must be from 1 to {_AMOUNT_MAX}")
    counted = DiscreteResource(kind=kind, value=amount)
    return GenericResource(discrete_resource_spec=counted), kind, False


def _is_plain(kind: str) -> bool:
    """It becomes part of a variable's name in the containers that get it."""
    return kind.isascii() and kind.replace("-", "").replace("_", "").replace(".", "").isalnum()


def _is_number(value: str) -> bool:
    return value.isascii() and value.removeprefix("-").isdigit()
