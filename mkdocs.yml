site_name: Collegium
site_description: Federated LoRA fine-tuning across hospital networks, on NVFlare, Flower and an EVM chain
site_dir: var/site

theme:
  name: material
  font: false # no requests to third parties
  features: [content.code.copy, navigation.indexes, navigation.tabs, navigation.top, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal

extra_css: [style.css]

plugins:
  - search
  - include-markdown
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            heading_level: 3
            members_order: source
            preload_modules: [contracts, tier_local, deploy]
            separate_signature: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

markdown_extensions:
  - admonition
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true

validation:
  absolute_links: warn
  anchors: warn
  omitted_files: warn
  unrecognized_links: warn

not_in_nav: |
  adr/0*.md

nav:
  - Home: index.md
  - Tutorials:
      - tutorials/demo.md
      - tutorials/train.md
      - tutorials/risk-model.md
      - tutorials/private-model.md
  - Guides:
      - For ML engineers:
          - how-to/language-models.md
          - how-to/simulate.md
          - how-to/privacy.md
          - how-to/study.md
          - how-to/plugins.md
      - For hospitals:
          - how-to/pilot.md
          - how-to/hospital.md
          - how-to/console.md
          - how-to/gpus.md
      - For networks:
          - how-to/deploy-network.md
          - how-to/task-life-cycle.md
          - how-to/operator-api.md
          - how-to/backup.md
          - how-to/containers.md
      - For admins:
          - how-to/deploy-hub.md
          - how-to/dashboard.md
          - how-to/council.md
          - how-to/chains.md
          - how-to/operations.md
      - For validators:
          - how-to/validators.md
  - Explanation:
      - explanation/architecture.md
      - explanation/training-step.md
      - explanation/votes.md
      - explanation/privacy.md
      - security.md
      - explanation/threat-model.md
      - explanation/sandboxing.md
      - explanation/durability.md
  - Reference:
      - reference/glossary.md
      - Tasks:
          - reference/task-spec.md
          - reference/task-kinds.md
          - reference/data-files.md
          - reference/incompatible-settings.md
      - Interfaces:
          - reference/cli.md
          - reference/python-api.md
          - reference/rest-api.md
          - reference/roles.md
      - Settings:
          - reference/hospital-policy.md
          - reference/network-settings.md
          - reference/hub-settings.md
      - reference/protocol.md
      - reference/nvflare-messages.md
      - reference/benchmarks.md
      - changelog.md
  - Contributing:
      - contributing/index.md
      - contributing/walkthrough.md
      - contributing/common-changes.md
      - contributing/upgrading.md
      - adr/README.md
