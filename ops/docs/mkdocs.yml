# The manual as a searchable site. `make docs` builds it into build/docs, without the network.
site_name: Holdfast
docs_dir: ../../docs
site_dir: ../../build/docs
use_directory_urls: false
hooks: [hooks.py]
extra_css: [tables.css]
theme:
  name: readthedocs
  highlightjs: false
  navigation_depth: 2
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
markdown_extensions:
  - pymdownx.highlight: {noclasses: true}
  - pymdownx.superfences
  - toc:
      # The anchors that GitHub gives to headings, so that links work in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [../../client, ../../kvstore]
          options:
            allow_inspection: false
            # One entry may describe several parameters, or a key of `**filters`.
            docstring_options: {warn_unknown_params: false, warn_missing_types: false}
            filters: ["!^_", "!^posix$"]
            heading_level: 2
            inherited_members: true
            members_order: source
            merge_init_into_class: false
            preload_modules: [holdfast_kvstore]
            show_bases: false
            show_root_heading: true
            show_source: false
not_in_nav: /decisions/0*.md
