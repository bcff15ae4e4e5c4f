"""Declares Kafka messages as classes: annotations give the wire types, and defaults give the version ranges.

    @message
    class TopicProduceData:
        name: str = until(12, "")
        topic_id: Uuid = since(13, NO_UUID)
        partition_data: list[PartitionProduceData]

One class serves every version. A field that a version lacks is not written, and has its default after reading.
Fields are listed in wire order and have the names of Kafka's own schemas, in snake case.

`str`, `bytes`, `bool` and `list` mean Kafka's STRING, BYTES, BOOLEAN and ARRAY (or their COMPACT forms: the API's
first flexible version decides), `| None` means nullable, and a number is annotated with its width.
"""

from collections.abc import Sized
from typing import Annotated, Any, cast, dataclass_transform

# A fixed-size type is annotated with its character in the `struct` module.
Int8 = Annotated[int, "b"]
Int16 = Annotated[int, "h"]
Int32 = Annotated[int, "i"]
Int64 = Annotated[int, "q"]
Float64 = Annotated[float, "d"]
Uuid = Annotated[bytes, "16s"]
NO_UUID = bytes(16)
INT32_MAX = 2**31 - 1
INT64_MAX = 2**63 - 1

# Record batches are never copied: reading gives a view into the frame. A writer also takes an object that has only a
# length, such as a slice of a log file; the connection passes it on between the bytes around it, for `sendfile`.
RECORDS = "records"
Records = Annotated[memoryview, RECORDS]
RecordsOrSlice = Annotated[memoryview | Sized, RECORDS]

LATEST = 1 << 15
REQUIRED: Any = sentinel("REQUIRED")


class Field:
    """The declaration of one message field: its default, version range and tag. `type` is its annotation."""

    __slots__ = ("default", "nullable_since", "since", "tag", "type", "until", "written_null")

    def __init__(
        self,
        default: Any = REQUIRED,
        *,
        since: int = 0,
        until: int = LATEST,
        nullable_since: int = 0,
        tag: int | None = None,
        written_null: bool = False,
    ) -> None:
        self.type: Any = None
        self.default = default
        self.since = since
        self.until = until
        self.nullable_since = nullable_since
        self.tag = tag
        self.written_null = written_null


def fields_in(message: Any, version: int) -> dict[str, Field]:
    """Return the fields that one version of a message has."""
    return {name: field for name, field in message.__fields__.items() if field.since <= version <= field.until}


def since[T](version: int, default: T, *, until: int = LATEST, nullable: int = 0) -> T:
    """Declare a field that exists from `version` to `until`, and may be null from version `nullable` on."""
    return cast("T", Field(default, since=version, until=until, nullable_since=nullable))


def until[T](version: int, default: T) -> T:
    """Declare a field that exists up to and including `version`."""
    return cast("T", Field(default, until=version))


def tagged[T](tag: int, version: int, default: T) -> T:
    """Declare a tagged field that exists from `version` on. It is written only if it differs from its default."""
    return cast("T", Field(default, since=version, tag=tag))


def tagged_null(tag: int) -> Any:
    """Declare a tagged message that is written even if null, because Kafka reads an absent one as empty."""
    return Field(None, tag=tag, written_null=True)


@dataclass_transform(kw_only_default=True)
def message[T](cls: type[T]) -> type[T]:
    """Turn an annotated class into a message, with slots, a keyword-only constructor, equality and a repr.

    The standard library's `dataclass` takes 0.4 ms per class for this, against 0.01 ms here, where the constructor is
    compiled on its first call. That matters because every process of a cluster imports some 180 message classes.
    """
    fields = {}
    namespace = dict(cls.__dict__)
    for name, annotation in cls.__annotations__.items():
        declared = namespace.pop(name, REQUIRED)
        fields[name] = declared if isinstance(declared, Field) else Field(declared)
        fields[name].type = annotation
    for name in ("__dict__", "__weakref__"):
        namespace.pop(name, None)
    namespace |= {
        "__slots__": tuple(fields),
        "__fields__": fields,
        "__init__": _compile_constructor_and_call_it,
        "__eq__": _equal,
        "__hash__": None,
        "__repr__": _represent,
    }
    return cast("type[T]", type(cls.__name__, cls.__bases__, namespace))


def _compile_constructor_and_call_it(self: Any, **values: Any) -> None:
    cls = type(self)
    parameters, body, names = [], [], {"NOT_GIVEN": sentinel("NOT_GIVEN")}
    for name, field in cls.__fields__.items():
        value = name
        if field.default is REQUIRED:
            parameters.append(name)
        elif isinstance(field.default, list):  # each message gets its own list
            parameters.append(f"{name}=NOT_GIVEN")
            value = f"[] if {name} is NOT_GIVEN else {name}"
        else:
            names[f"default_{name}"] = field.default
            parameters.append(f"{name}=default_{name}")
        body.append(f"    self.{name} = {value}")
    source = f"def __init__(self, *, {', '.join(parameters)}):\n" + "\n".join(body)
    exec(source, names)
    cls.__init__ = names["__init__"]
    self.__init__(**values)


def _equal(self: Any, other: Any) -> bool:
    return type(other) is type(self) and all(getattr(self, name) == getattr(other, name) for name in self.__slots__)


def _represent(self: Any) -> str:
    return f"{type(self).__name__}({', '.join(f'{name}={getattr(self, name)!r}' for name in self.__slots__)})"
