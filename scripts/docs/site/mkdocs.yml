# The documentation site: `npm run docs:site`. hooks.py takes the navigation from docs/README.md.
site_name: Weir
site_description: A data layer between compute and storage
docs_dir: ../../../docs
site_dir: ../../../dist/site
hooks: [hooks.py]
plugins: [search]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  logo: logo.svg
  favicon: logo.svg
  font: false # Readers' browsers contact no other site.
  features: [content.code.copy, navigation.footer, search.highlight]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default, primary: white }
    - { media: "(prefers-color-scheme: dark)", scheme: slate, primary: black }

markdown_extensions:
  - sane_lists
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
