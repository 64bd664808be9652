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

exclude_docs: |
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

hooks:
  - docs/hooks/repository_links.py

nav:
  - Getting started:
      - Overview: index.md
      - getting-started/tutorial.md
  - Concepts:
      - concepts/guarantees.md
      - concepts/raft.md
      - concepts/performance.md
      - concepts/threat-model.md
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
          - operations/capacity.md
          - operations/systemd.md
          - operations/docker.md
          - operations/networking.md
      - Maintain:
          - operations/ring.md
          - operations/upgrades.md
          - operations/backup.md
      - Observe:
          - operations/status.md
          - operations/doctor.md
          - operations/monitoring.md
          - operations/dashboard.md
          - operations/tracing.md
      - Fix:
          - operations/runbook.md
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
      - reference/commands.md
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
