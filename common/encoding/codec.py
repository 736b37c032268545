"""Serializes model objects to msgpack, for the Raft log and for messages between nodes.

A dataclass is packed as an array of its fields in the order of their definition. That order is the format: new fields
are only ever appended, with a default. A reader uses the default for a missing field, and ignores additional ones. A
member of a closed union (``tagged``) is preceded by its class name. A class with ``__interned__`` is packed as nested
bytes, so that equal specs decode to one shared object. ``__shared__`` names a field with a tuple that many messages
have in common: it is packed once for all of them. Equal long maps of strings, and equal long tuples of a class with
``__repeated__``, decode to one shared object: every task has the labels and ports of its service.
"""

import dataclasses
import types
import typing
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, TypeVar

import msgpack

from common.cache import BoundedCache
from common.encoding.dataclass_codegen import builder_of, field_names, field_reader_of
from common.errors import SwarmdError

T = TypeVar("T")
_Decode = Callable[[Any], Any]

INTERNED_MAX = 4096
"""Size of each cache of interned objects."""


SHARED_MAX = 32
"""Size of the cache of shared tuples."""
SHARED_LENGTH_MIN = 8
"""Shorter tuples are not cached: packing them is faster than the lookup."""
REPEATED_MAX = 8
"""Size of the cache of decoded long maps and tuples."""
REPEATED_LENGTH_MIN = 64
_ONLY_STRINGS = frozenset({str})


class CodecError(SwarmdError):
    """The bytes are not a valid encoding of the expected type."""


_packed = BoundedCache[int, tuple[Any, bytes]](INTERNED_MAX)  # an interned object by id, its bytes
_unpacked = BoundedCache[tuple[type, bytes], Any](INTERNED_MAX)  # interned objects
_shared = BoundedCache[int, tuple[Any, bytes]](SHARED_MAX)  # a shared tuple by id, its bytes
_repeated = BoundedCache[Any, Any](REPEATED_MAX)  # maps and tuples, by decoder and bytes


def encode(value: Any) -> bytes:  # noqa: ANN401
    """Packs a model object, or a list or tuple of them."""
    name = getattr(type(value), "__shared__", "")
    if name and len(getattr(value, name) or ()) >= SHARED_LENGTH_MIN:
        return _encode_sharing(value, getattr(value, name))
    packed: bytes = msgpack.packb(value, default=_fields_of, use_bin_type=True)
    return packed


def _encode_sharing(value: Any, shared: tuple[Any, ...]) -> bytes:  # noqa: ANN401
    """Packs the value around the cached bytes of its shared tuple; the result is the same."""
    known = _shared.use(id(shared))
    if known is None:
        known = (shared, encode(shared))
        _shared[id(shared)] = known
    fields = _fields_of(value)
    place = next(place for place, item in enumerate(fields) if item is shared)
    before, after = fields[:place], fields[place + 1 :]
    parts = encode(before), encode(after)
    return b"".join(
        (
            _array_header(len(fields)),
            parts[0][len(_array_header(len(before))) :],
            known[1],
            parts[1][len(_array_header(len(after))) :],
        )
    )


@lru_cache(maxsize=64)
def _array_header(length: int) -> bytes:
    header: bytes = msgpack.Packer().pack_array_header(length)
    return header


def decode(kind: type[T], data: bytes) -> T:
    """Unpacks what ``encode`` packed.

    Raises:
        CodecError: the bytes are not a ``kind``.
    """
    try:
        raw = msgpack.unpackb(data, raw=False, strict_map_key=True)
        value: T = decoder(kind)(raw)
    except CodecError:
        raise
    except (ValueError, TypeError, KeyError, msgpack.exceptions.UnpackException) as error:
        raise CodecError(f"not a valid {getattr(kind, '__name__', kind)}: {error}") from error
    return value


def pack_plain(value: Any) -> bytes:  # noqa: ANN401
    """Packs plain values: numbers, strings, bytes, lists and dicts."""
    packed: bytes = msgpack.packb(value, use_bin_type=True)
    return packed


def unpack_plain(data: bytes) -> Any:  # noqa: ANN401
    """Unpacks plain values; arrays become lists.

    Raises:
        CodecError: the bytes are not msgpack.
    """
    try:
        return msgpack.unpackb(data, raw=False, strict_map_key=True)
    except (ValueError, TypeError, msgpack.exceptions.UnpackException) as error:
        raise CodecError(f"not valid msgpack: {error}") from error


def tagged(*members: type) -> None:
    """Registers the members of a closed union: from now on each is packed with its name."""
    _tagged.update(members)


_tagged: set[type] = set()


def _fields_of(value: Any) -> Any:  # noqa: ANN401
    """The ``default`` hook of msgpack: converts values that it does not support."""
    kind: Any = type(value)
    return _packer(kind)(value)


@lru_cache(maxsize=1024)
def _packer(kind: Any) -> Callable[[Any], Any]:  # noqa: ANN401
    if dataclasses.is_dataclass(kind):
        take_apart = field_reader_of(kind, named=kind in _tagged)
        return _interned_packer(take_apart) if hasattr(kind, "__interned__") else take_apart
    if issubclass(kind, Mapping):
        return dict
    if issubclass(kind, frozenset):
        return sorted
    raise TypeError(f"{kind.__name__} cannot be encoded")


def _interned_packer(take_apart: Callable[[Any], tuple[Any, ...]]) -> Callable[[Any], bytes]:
    def pack(value: Any) -> bytes:  # noqa: ANN401
        known = _packed.use(id(value))
        if known is None:
            known = (value, encode(take_apart(value)))
            _packed[id(value)] = known
        return known[1]

    return pack


def decoder(kind: Any) -> _Decode:  # noqa: ANN401
    """The function that converts unpacked msgpack to a ``kind``: a class, a union, or a container of them."""
    try:
        return _cached_decoder(kind)
    except TypeError:  # an unhashable annotation
        return _make_decoder(kind)


@lru_cache(maxsize=4096)
def _cached_decoder(kind: Any) -> _Decode:  # noqa: ANN401
    return _make_decoder(kind)


def _make_decoder(kind: Any) -> _Decode:  # noqa: ANN401
    origin = typing.get_origin(kind)
    if origin is typing.Annotated:
        return decoder(_without_unit(kind))
    if origin in (typing.Union, types.UnionType):
        return _union_decoder(typing.get_args(kind))
    if origin is not None:
        return _container_decoder(origin, typing.get_args(kind))
    if dataclasses.is_dataclass(kind):
        return (
            _interned_decoder(kind) if hasattr(kind, "__interned__") else _dataclass_decoder(kind)
        )
    if isinstance(kind, type) and issubclass(kind, Enum):
        return _enum_decoder(kind)
    return _plain_decoder(kind)


def _plain_decoder(kind: type) -> _Decode:
    if kind is float:
        return _float

    def plain(raw: Any) -> Any:  # noqa: ANN401
        if type(raw) is not kind:
            raise CodecError(f"expected {kind.__name__}, found {type(raw).__name__}")
        return raw

    return plain


def _enum_decoder(kind: type[Enum]) -> _Decode:
    members = {member.value: member for member in kind}

    def member(raw: Any) -> Any:  # noqa: ANN401
        try:
            return members[raw]
        except KeyError:
            raise CodecError(f"not a valid {kind.__name__}: {raw!r}") from None

    return member


def _float(raw: Any) -> float:  # noqa: ANN401
    if type(raw) is float or type(raw) is int:
        return float(raw)
    raise CodecError(f"expected float, found {type(raw).__name__}")


def _container_decoder(origin: Any, args: tuple[Any, ...]) -> _Decode:  # noqa: ANN401
    if origin in (tuple, list, frozenset):
        item = decoder(args[0])

        def items(raw: Any) -> Any:  # noqa: ANN401
            if args[0] is str and type(raw) is list and _are_strings(raw):
                return origin(raw)
            return origin(map(item, raw) if type(raw) is list else _sequence(raw))

        is_repeated = origin is tuple and hasattr(args[0], "__repeated__")
        return _sharing_decoder(items, list) if is_repeated else items
    key, value = decoder(args[0]), decoder(args[1])

    def mapping(raw: Any) -> Any:  # noqa: ANN401
        return {key(k): value(v) for k, v in _mapping(raw).items()}

    def strings(raw: Any) -> Any:  # noqa: ANN401
        is_valid = type(raw) is dict and _are_strings(raw) and _are_strings(raw.values())
        return raw if is_valid else mapping(raw)

    return _sharing_decoder(strings, dict) if origin is Mapping and args == (str, str) else mapping


def _are_strings(items: Iterable[Any]) -> bool:
    """Checks the types without a Python call per item."""
    return _ONLY_STRINGS.issuperset(map(type, items))


def _sharing_decoder(build: _Decode, container: type[list[Any] | dict[Any, Any]]) -> _Decode:
    def sharing(raw: Any) -> Any:  # noqa: ANN401
        if type(raw) is not container or len(raw) < REPEATED_LENGTH_MIN:
            return build(raw)
        key = build, pack_plain(raw)
        known = _repeated.use(key)
        if known is None:
            known = build(raw)
            _repeated[key] = known
        return known

    return sharing


def _sequence(raw: Any) -> list[Any]:  # noqa: ANN401
    if not isinstance(raw, list):
        raise CodecError(f"expected an array, found {type(raw).__name__}")
    return raw


def _mapping(raw: Any) -> dict[Any, Any]:  # noqa: ANN401
    if not isinstance(raw, dict):
        raise CodecError(f"expected a map, found {type(raw).__name__}")
    return raw


def _union_decoder(members: tuple[Any, ...]) -> _Decode:
    classes = [member for member in members if member is not types.NoneType]
    if len(classes) == 1:
        inner = decoder(classes[0])
        return lambda raw: None if raw is None else inner(raw)
    by_name = {member.__name__: _untagged_decoder(member) for member in classes}
    nullable = len(classes) < len(members)

    def union(raw: Any) -> Any:  # noqa: ANN401
        if raw is None and nullable:
            return None
        name, *fields = _sequence(raw)
        if name not in by_name:
            raise CodecError(f"unknown kind {name!r}", hint="it was written by a newer version")
        return by_name[name](fields)

    return union


def _dataclass_decoder(kind: Any) -> _Decode:  # noqa: ANN401
    plain = _untagged_decoder(kind)
    if kind not in _tagged:
        return plain

    def named(raw: Any) -> Any:  # noqa: ANN401
        name, *fields = _sequence(raw)
        if name != kind.__name__:
            raise CodecError(f"expected a {kind.__name__}, found a {name}")
        return plain(fields)

    return named


@lru_cache(maxsize=1024)
def _untagged_decoder(kind: Any) -> _Decode:  # noqa: ANN401
    prepared: list[tuple[Callable[[list[Any]], Any], list[_Decode]]] = []

    def build(raw: Any) -> Any:  # noqa: ANN401
        if not prepared:  # on first use, since a class may contain itself
            prepared.append(_prepare(kind))
        put_together, readers = prepared[0]
        if type(raw) is list and len(raw) >= len(readers):
            return put_together(raw)
        names = field_names(kind)
        given = zip(names, readers, _sequence(raw), strict=False)
        return kind(**{name: read(item) for name, read, item in given})

    return build


def _prepare(kind: Any) -> tuple[Callable[[list[Any]], Any], list[_Decode]]:  # noqa: ANN401
    hints = typing.get_type_hints(kind, include_extras=True)
    bare = [_without_unit(hints[name]) for name in field_names(kind)]
    readers = [decoder(hint) for hint in bare]
    exact = [hint if hint in _AS_THEY_ARE else None for hint in bare]
    return builder_of(kind, readers, exact), readers


_AS_THEY_ARE = (str, int, float, bool, bytes)


def _without_unit(hint: Any) -> Any:  # noqa: ANN401
    return typing.get_args(hint)[0] if typing.get_origin(hint) is typing.Annotated else hint


def _interned_decoder(kind: Any) -> _Decode:  # noqa: ANN401
    build = _untagged_decoder(kind)

    def interned(raw: Any) -> Any:  # noqa: ANN401
        if type(raw) is not bytes:
            raise CodecError(f"expected bytes of a {kind.__name__}, found {type(raw).__name__}")
        known = _unpacked.use((kind, raw))
        if known is None:
            known = build(msgpack.unpackb(raw, raw=False, strict_map_key=True))
            _unpacked[kind, raw] = known
        return known

    return interned
