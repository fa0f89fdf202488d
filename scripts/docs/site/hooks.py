"""MkDocs hooks that build the site from Markdown that is written to be read in the repository.

The navigation follows docs/README.md, so a page that is missing from that index fails the build.
A file outside docs/ that a page links to becomes a page under source/.
"""

import os
import re
from pathlib import Path

from mkdocs.structure.files import File, InclusionLevel

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"
# The path of a relative link, without its anchor.
LINK = re.compile(r"(?<=\]\()(?![a-z]+:)[^)#\s]+")


def on_config(config):
    index = DOCS / "README.md"
    introduction, *sections = re.split(r"^## ", index.read_text("utf-8"), flags=re.MULTILINE)

    def pages(text):
        return [uri_of(path) for path in targets(index, text) if path.suffix == ".md"]

    config.nav = [{"Home": "README.md"}, *pages(introduction)]
    config.nav += [{section.splitlines()[0]: pages(section)} for section in sections]


def on_files(files, config):
    files.append(File.generated(config, "logo.svg", abs_src_path=str(ROOT / "dashboard/logo.svg")))
    pending = [Path(file.abs_src_path).resolve() for file in files.documentation_pages()]
    seen = set(pending)
    while pending:
        path = pending.pop()
        if path.suffix == ".md":
            text = path.read_text("utf-8")
            # MkDocs reports the links whose target does not exist.
            linked = {each for each in targets(path, text) if each.exists()} - seen
            seen |= linked
            pending += [each for each in linked if not each.is_relative_to(DOCS)]
            content = with_site_links(path, text)
        else:
            content = listing(path)
        if original := files.get_file_from_path(uri_of(path)):
            original.content_string = content
        else:
            unlisted = InclusionLevel.NOT_IN_NAV
            files.append(File.generated(config, uri_of(path), content=content, inclusion=unlisted))


def targets(page, text):
    return [(page.parent / link).resolve() for link in LINK.findall(text)]


def uri_of(path):
    """Returns the place of a file of the repository among the site's sources."""
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    return f"source/{path.relative_to(ROOT)}".removesuffix(".md") + ".md"


def with_site_links(page, text):
    def replace(link):
        target = (page.parent / link[0]).resolve()
        if not target.exists():
            return link[0]
        return os.path.relpath(uri_of(target), Path(uri_of(page)).parent)

    return LINK.sub(replace, text)


def listing(path):
    """Returns a page that shows a file, or the files of a directory. Search leaves it out."""
    text = f"---\nsearch: {{ exclude: true }}\n---\n# {path.relative_to(ROOT)}\n"
    for file in sorted(path.iterdir()) if path.is_dir() else [path]:
        language = file.suffix.removeprefix(".")
        text += f'\n`````{language} title="{file.name}"\n{file.read_text("utf-8")}\n`````\n'
    return text
