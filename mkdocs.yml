# `mkdocs serve` shows the site, and `mkdocs build --strict` writes it to site/.
# Both need `pip install -e '.[docs]'`.
site_name: DynaKV
site_description: A distributed key-value store with leaderless and Raft keyspaces

theme:
  name: material
  # The site loads nothing from other hosts, so it uses the reader's fonts.
  font: false
  icon:
    logo: material/database
  features:
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

extra_css:
  - stylesheets/tables.css

exclude_docs: |
  *.mmd
  mermaid.json
  /hooks/
  __pycache__/

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          options:
            docstring_section_style: list
            # Only the client's own code uses the two names.
            filters: ["!^_", "!^(constructor_arguments|set_outcome)$"]
            heading_level: 3
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

hooks:
  - docs/hooks/generate_reference.py
  - docs/hooks/commonmark_lists.py
  - docs/hooks/repository_links.py

nav:
  - Getting started:
      - Overview: index.md
      - getting-started/tutorial.md
  - Concepts:
      - concepts/overview.md
      - concepts/guarantees.md
      - concepts/raft.md
      - concepts/performance.md
      - concepts/threat-model.md
      - concepts/comparison.md
  - How-to guides:
      - how-to/clients.md
      - how-to/redis.md
      - how-to/http.md
      - how-to/grpc.md
      - how-to/applications.md
      - how-to/testing.md
      - how-to/load.md
  - Operations:
      - Deploy:
          - operations/checklist.md
          - operations/capacity.md
          - operations/systemd.md
          - operations/docker.md
          - operations/kubernetes.md
          - operations/networking.md
      - Maintain:
          - operations/ring.md
          - operations/upgrades.md
          - operations/backup.md
          - operations/snapshots.md
      - Observe:
          - operations/status.md
          - operations/doctor.md
          - operations/monitoring.md
          - operations/dashboard.md
          - operations/tracing.md
      - Fix:
          - operations/troubleshooting.md
          - operations/runbook.md
          - operations/replace-node.md
          - operations/recovery.md
      - Secure:
          - operations/security.md
          - operations/tls.md
          - operations/authentication.md
          - operations/authorization.md
          - operations/audit.md
          - operations/encryption.md
          - operations/vulnerabilities.md
  - Reference:
      - reference/configuration.md
      - Commands:
          - reference/commands.md
          - reference/dynakv.md
          - reference/dynakv-cli.md
          - reference/dynakv-admin.md
      - APIs:
          - reference/python.md
          - reference/grpc.md
          - reference/http.md
          - reference/redis.md
          - reference/errors.md
      - reference/metrics.md
      - reference/events.md
      - reference/changelog.md
  - Internals:
      - internals/architecture.md
      - internals/raft.md
      - internals/rebalancing.md
      - internals/gossip.md
      - internals/verification.md
      - internals/simulator.md
      - internals/contributing.md
