"""Compiles a message schema into Python functions that read and write one version of the message.

The generated code is straight-line, with no call per field, and is several times faster than interpreting the schema.
Adjacent fixed-size fields, and the length that follows them, share one `struct` call.
`print(ReaderSource(ProduceRequest, 9, True).text())` shows an example.
"""

import linecache
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from types import NoneType
from typing import Any, get_args, get_origin

from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.frames import ONE_BYTE, Chunk, read_unsigned_varint, skip_tagged_fields, unsigned_varint
from brokerdemo.kafka.schema import RECORDS, Field, fields_in

VARIABLE = ("string", "bytes", RECORDS, "array", "message")  # the kinds of values that have no fixed size
INTEGERS = "bhiq"


def kind_of(annotation: Any) -> str:
    """Return the wire type of a field annotation: a `struct` format character, or one of `VARIABLE`."""
    if hasattr(annotation, "__metadata__"):
        return str(annotation.__metadata__[0])
    if hasattr(annotation, "__fields__"):
        return "message"
    return {bool: "?", str: "string", bytes: "bytes", list: "array"}[get_origin(annotation) or annotation]


def without_none(annotation: Any) -> tuple[Any, bool]:
    """Return (X, True) for the annotation `X | None`, and (X, False) for `X`."""
    arguments = get_args(annotation)
    if NoneType in arguments:
        return next(argument for argument in arguments if argument is not NoneType), True
    return annotation, False


class Source:
    """A builder for generated Python source, with the namespace of objects that the source refers to."""

    def __init__(self, message: type, version: int, flexible: bool) -> None:
        self.title = f"{message.__name__} version {version}"
        self.version = version
        self.flexible = flexible
        self.names: dict[str, Any] = {}
        self._lines: list[str] = []
        self._depth = 0
        self._fixed: list[tuple[str, str]] = []  # pending fixed-size fields: struct character, expression

    def text(self) -> str:
        return "\n".join(self._lines) + "\n"

    def function(self, name: str) -> Any:
        """Compile the source, and return the function of this name."""
        file = f"<{name} {self.title}>"
        text = self.text()
        linecache.cache[file] = (len(text), None, text.splitlines(keepends=True), file)  # tracebacks show its lines
        exec(compile(text, file, "exec"), self.names)
        return self.names[name]

    def line(self, text: str) -> None:
        self._lines.append("    " * self._depth + text)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        self.line(head)
        self._depth += 1
        yield
        self._depth -= 1

    def name_of(self, thing: Any) -> str:
        self.names[thing.__name__] = thing
        return str(thing.__name__)

    def struct(self, method: str, fixed: list[tuple[str, str]]) -> tuple[str, int]:
        """Put a `Struct` method for these fields into the namespace. Return its name there and the packed size."""
        characters = "".join(character for character, _ in fixed)
        compiled = struct.Struct(">" + characters)
        name = f"{method}_{characters.replace('?', 'bool')}"
        self.names[name] = getattr(compiled, method)
        return name, compiled.size


type Reader = Callable[[memoryview, int], Any]

# Kafka reads invalid UTF-8 as U+FFFD, too.
SLICES = {"string": "{}.tobytes().decode('utf-8', 'replace')", "bytes": "bytes({})", RECORDS: "{}"}


@cache
def reader(message: type, version: int, flexible: bool) -> Reader:
    """Return a function that decodes `message` at a position in a buffer. It raises only `ProtocolError`.

    Records are returned as slices of the buffer, never as copies.
    """
    function: Reader = ReaderSource(message, version, flexible).function("read")
    return function


class ReaderSource(Source):
    """Generates the decoder for one version of a message.

    Lengths need no validation: nothing is allocated for them in advance, and reading fails where the data ends.
    """

    def __init__(self, message: type, version: int, flexible: bool) -> None:
        super().__init__(message, version, flexible)
        self.names |= {
            "new": object.__new__,
            "ProtocolError": ProtocolError,
            "StructError": struct.error,
            "read_unsigned_varint": read_unsigned_varint,
            "skip_tagged_fields": skip_tagged_fields,
            "unpack_from": struct.unpack_from,
        }
        with self.block("def read(data, position=0):"):
            with self.block("try:"):
                self.message("message", message)
            with self.block("except (IndexError, StructError):"):
                self.line("position = len(data) + 1")
            with self.block("if position > len(data):"):
                self.line(f"raise ProtocolError('{self.title} is cut short')")
            self.line("return message")

    def message(self, target: str, message: Any) -> None:
        self.line(f"{target} = new({self.name_of(message)})")
        fields = fields_in(message, self.version)
        for name, field in message.__fields__.items():
            if name not in fields or field.tag is not None:
                self.line(f"{target}.{name} = {self.default(name, field)}")
        for name, field in fields.items():
            if field.tag is None:
                self.value(f"{target}.{name}", field.type, field.nullable_since)
        if self.flexible:
            self.tagged_fields(target, {name: field for name, field in fields.items() if field.tag is not None})
        self.read_fixed()

    def default(self, name: str, field: Field) -> str:
        if isinstance(field.default, (int, str, bytes, list, NoneType)):
            return repr(field.default)
        raise TypeError(f"{self.title}: {name} is absent from some versions and needs a default")

    def value(self, target: str, annotation: Any, nullable_since: int = 0) -> None:
        annotation, nullable = without_none(annotation)
        kind = kind_of(annotation)
        if kind not in VARIABLE:
            self._fixed.append((kind, target))
            return
        if kind == "message":
            if nullable:
                self.nullable_message(target, annotation, "< 0")
            else:
                self.message(target, annotation)
            return
        self.length("length", "h" if kind == "string" else "i")
        if nullable and nullable_since <= self.version:
            with self.block("if length < 0:"):
                self.line(f"{target} = None")
            with self.block("else:"):
                self.content(target, kind, annotation)
        else:
            with self.block("if length < 0:"):
                self.line(f"raise ProtocolError('{self.title}: {target.rpartition('.')[2]} is null')")
            self.content(target, kind, annotation)

    def nullable_message(self, target: str, annotation: Any, is_null: str) -> None:
        """Emit code that reads a presence byte and then, unless it says null, the nested message."""
        self._fixed.append(("b", "present"))
        self.read_fixed()
        with self.block(f"if present {is_null}:"):
            self.line(f"{target} = None")
        with self.block("else:"):
            self.message(target, annotation)

    def content(self, target: str, kind: str, annotation: Any) -> None:
        if kind == "array":
            self.array(target, get_args(annotation)[0])
        else:
            self.line("end = position + length")
            self.line(f"{target} = {SLICES[kind].format('data[position:end]')}")
            self.line("position = end")

    def array(self, target: str, element: Any) -> None:
        kind = kind_of(element)
        if kind in INTEGERS:
            self.line(f"{target} = list(unpack_from(f'>{{length}}{kind}', data, position))")
            self.line(f"position += length * {struct.calcsize(kind)}")
            return
        items = f"{target.rpartition('.')[2]}_{self._depth}"
        item = f"{items}_item"
        self.line(f"{target} = {items} = []")
        with self.block("for _ in range(length):"):
            self.value(item, element)
            self.read_fixed()
            self.line(f"{items}.append({item})")

    def length(self, variable: str, character: str) -> None:
        """Emit code that reads a length prefix into `variable`; -1 means null."""
        if self.flexible:
            self.varint(variable)
            self.line(f"{variable} -= 1")
        else:
            self._fixed.append((character, variable))
            self.read_fixed()

    def varint(self, variable: str) -> None:
        """Emit code that reads an unsigned varint into `variable`, without a call if it has one byte."""
        self._fixed.append(("B", variable))
        self.read_fixed()
        with self.block(f"if {variable} > 127:"):
            self.line(f"{variable}, position = read_unsigned_varint(data, position - 1)")

    def read_fixed(self) -> None:
        if not self._fixed:
            return
        unpack, size = self.struct("unpack_from", self._fixed)
        characters, targets = zip(*self._fixed, strict=True)
        if characters == ("B",):
            self.line(f"{targets[0]} = data[position]")
        else:
            self.line(f"{', '.join(targets)}, = {unpack}(data, position)")
        self.line(f"position += {size}")
        self._fixed.clear()

    def tagged_fields(self, target: str, known: dict[str, Field]) -> None:
        self._fixed.append(("B", "tags"))
        self.read_fixed()
        with self.block("if tags:"):
            if not known:
                self.line("position = skip_tagged_fields(data, position - 1)")
                return
            with self.block("if tags > 127:"):
                self.line("tags, position = read_unsigned_varint(data, position - 1)")
            end = f"end_{self._depth}"
            with self.block("for _ in range(tags):"):
                self.varint("tag")
                self.varint("size")
                self.line(f"{end} = position + size")
                for name, field in known.items():
                    with self.block(f"if tag == {field.tag}:"):
                        self.tagged_field(f"{target}.{name}", field)
                        with self.block(f"if position != {end}:"):
                            self.line(f"raise ProtocolError('{self.title}: {name} has another size than it says')")
                        self.line("continue")
                self.line(f"position = {end}")

    def tagged_field(self, target: str, field: Field) -> None:
        annotation, _ = without_none(field.type)
        if field.written_null:
            self.nullable_message(target, annotation, "== 0")
        elif kind_of(annotation) == "message":
            value = f"{target.rpartition('.')[2]}_{self._depth}"
            self.message(value, annotation)
            self.line(f"{target} = {value}")
        else:
            self.value(target, field.type)
            self.read_fixed()


type Writer = Callable[[Any, list[Chunk]], list[int]]


@cache
def writer(message: type, version: int, flexible: bool) -> Writer:
    """Return a function that encodes `message` into a list of chunks, and returns the indexes of the log slices."""
    function: Writer = WriterSource(message, version, flexible).function("write")
    return function


class _PackMany(dict[int, Callable[..., bytes]]):
    """A cache of `Struct.pack` functions for integer arrays, by array length."""

    def __init__(self, character: str) -> None:
        super().__init__()
        self._character = character

    def __missing__(self, length: int) -> Callable[..., bytes]:
        pack = self[length] = struct.Struct(f">{length}{self._character}").pack
        return pack


PACK_MANY = {character: _PackMany(character) for character in INTEGERS}


class WriterSource(Source):
    def __init__(self, message: type, version: int, flexible: bool) -> None:
        super().__init__(message, version, flexible)
        self.names |= {"ONE_BYTE": ONE_BYTE, "unsigned_varint": unsigned_varint}
        with self.block("def write(message, chunks):"):
            self.line("append = chunks.append")
            self.line("slices = []")
            self.message("message", message)
            self.line("return slices")

    def message(self, source: str, message: Any) -> None:
        fields = fields_in(message, self.version)
        for name, field in fields.items():
            if field.tag is None:
                self.value(f"{source}.{name}", field.type, field.nullable_since)
        if self.flexible:
            self.tagged_fields(source, {name: field for name, field in fields.items() if field.tag is not None})
        self.write_fixed()

    def value(self, source: str, annotation: Any, nullable_since: int = 0) -> None:
        annotation, nullable = without_none(annotation)
        kind = kind_of(annotation)
        if kind not in VARIABLE:
            self._fixed.append((kind, source))
            return
        if kind == "message":
            if nullable:
                self.nullable_message(source, annotation, "b'\\xff'")
            else:
                self.message(source, annotation)
            return
        value = f"{source.rpartition('.')[2]}_{self._depth}"
        if nullable and nullable_since <= self.version:
            self.line(f"{value} = {source}")
            fixed = list(self._fixed)  # the fields in front are written with the length in either case
            with self.block(f"if {value} is None:"):
                self.length("-1", kind)
            self._fixed = fixed
            with self.block("else:"):
                self.content(value, value, kind, annotation)
        else:
            self.content(value, source, kind, annotation)

    def nullable_message(self, source: str, annotation: Any, null: str) -> None:
        """Emit code that writes a presence byte and then the nested message, unless it is None."""
        self.write_fixed()
        with self.block(f"if {source} is None:"):
            self.line(f"append({null})")
        with self.block("else:"):
            self.line("append(ONE_BYTE[1])")
            self.message(source, annotation)

    def content(self, value: str, source: str, kind: str, annotation: Any) -> None:
        self.line(f"{value} = {source}{'.encode()' if kind == 'string' else ''}")
        self.length(f"len({value})", kind)
        if kind != "array":
            if kind == RECORDS:
                with self.block(f"if not isinstance({value}, (memoryview, bytes)):"):
                    self.line("slices.append(len(chunks))")
            self.line(f"append({value})")
            return
        element = get_args(annotation)[0]
        if kind_of(element) in INTEGERS:
            packers = f"pack_many_{kind_of(element)}"
            self.names[packers] = PACK_MANY[kind_of(element)]
            self.line(f"append({packers}[len({value})](*{value}))")
            return
        item = f"{value}_item"
        with self.block(f"for {item} in {value}:"):
            self.value(item, element)
            self.write_fixed()

    def length(self, length: str, kind: str) -> None:
        """Emit code that writes the pending fixed-size fields and then a length prefix; -1 means null."""
        if not self.flexible:
            self._fixed.append(("h" if kind == "string" else "i", length))
            self.write_fixed()
        elif length == "-1":
            self._fixed.append(("x", ""))
            self.write_fixed()
        else:
            self.line(f"length = {length} + 1")
            short, long = "ONE_BYTE[length]", "unsigned_varint(length)"
            if self._fixed:
                long = f"{self.packed(self._fixed)} + {long}"
                short = self.packed([*self._fixed, ("B", "length")])
                self._fixed.clear()
            self.line(f"append({short} if length < 128 else {long})")

    def write_fixed(self) -> None:
        if self._fixed:
            self.line(f"append({self.packed(self._fixed)})")
            self._fixed.clear()

    def packed(self, fixed: list[tuple[str, str]]) -> str:
        """Return the source expression that packs these fixed-size fields."""
        if {character for character, _ in fixed} == {"x"}:
            return repr(bytes(len(fixed)))
        name, _ = self.struct("pack", fixed)
        return f"{name}({', '.join(expression for character, expression in fixed if character != 'x')})"

    def tagged_fields(self, source: str, known: dict[str, Field]) -> None:
        if not known:
            self._fixed.append(("x", ""))
            return
        self.write_fixed()
        differs = {
            name: f"{source}.{name} {'is not' if field.default is None else '!='} {field.default!r}"
            for name, field in known.items()
        }
        differs |= {name: "True" for name, field in known.items() if field.written_null}
        self.line(f"tags = {' + '.join(f'({condition})' for condition in differs.values())}")
        self.line("append(ONE_BYTE[tags])")
        with self.block("if tags:"):
            outer, inner = f"append_{self._depth}", f"chunks_{self._depth}"
            self.line(f"{outer} = append")
            for name, field in sorted(known.items(), key=lambda item: item[1].tag or 0):
                with self.block(f"if {differs[name]}:"):
                    self.line(f"{inner} = []")
                    self.line(f"append = {inner}.append")
                    self.tagged_field(f"{source}.{name}", field)
                    self.write_fixed()
                    self.line(f"append = {outer}")
                    self.line(f"{inner} = b''.join({inner})")
                    self.line(f"append({unsigned_varint(field.tag or 0)!r} + unsigned_varint(len({inner})) + {inner})")

    def tagged_field(self, source: str, field: Field) -> None:
        annotation, _ = without_none(field.type)
        if field.written_null:
            self.nullable_message(source, annotation, "ONE_BYTE[0]")
        elif kind_of(annotation) == "message":
            self.message(source, annotation)
        else:
            self.value(source, field.type)
