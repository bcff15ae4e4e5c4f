"""Rewrite the pages in docs/ whose generated parts are out of date."""

from docs.reference import DOCS, regenerate

for path in sorted(DOCS.rglob("*.md")):
    old = path.read_text(encoding="utf-8")
    if (new := regenerate(old)) != old:
        path.write_text(new, encoding="utf-8")
        print(f"updated docs/{path.relative_to(DOCS)}")
