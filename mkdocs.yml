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
  - How-to guides:
      - Deploy:
          - how-to/pilot.md
          - how-to/deploy-hub.md
          - how-to/deploy-network.md
          - how-to/firewalls.md
          - how-to/offline.md
          - how-to/containers.md
          - how-to/kubernetes.md
          - how-to/gpus.md
          - how-to/clusters.md
          - how-to/chains.md
          - how-to/builtin-chain.md
      - Operate:
          - how-to/operations.md
          - how-to/task-life-cycle.md
          - how-to/operator-api.md
          - how-to/notifications.md
          - how-to/console.md
          - how-to/authentication.md
          - how-to/backup.md
          - how-to/maintenance.md
      - Govern:
          - how-to/dashboard.md
          - how-to/council.md
          - how-to/enrolment.md
          - how-to/groups.md
          - how-to/personalize.md
          - how-to/withdrawal.md
          - how-to/compliance-reports.md
      - Train and verify:
          - how-to/hospital-data.md
          - how-to/data-dictionary.md
          - how-to/privacy.md
          - how-to/feasibility.md
          - how-to/validation.md
          - how-to/simulate.md
          - how-to/risks.md
          - how-to/survival.md
          - how-to/extraction.md
          - how-to/images.md
          - how-to/study-report.md
          - how-to/continue.md
          - how-to/serve.md
          - how-to/workflows.md
          - how-to/validators.md
      - Bring your own code:
          - how-to/plugins.md
          - how-to/custom-trainer.md
          - how-to/custom-kind.md
          - how-to/flock.md
  - Reference:
      - reference/glossary.md
      - Interfaces:
          - reference/cli.md
          - reference/python-api.md
          - reference/rest-api.md
          - reference/roles.md
          - reference/limits.md
      - Configuration:
          - reference/task-spec.md
          - reference/task-kinds.md
          - reference/incompatible-settings.md
          - reference/adapters.md
          - reference/hospital-policy.md
          - reference/hub-settings.md
          - reference/network-settings.md
      - reference/protocol.md
      - reference/nvflare-messages.md
      - reference/compatibility.md
      - reference/benchmarks.md
      - changelog.md
  - Explanation:
      - explanation/architecture.md
      - explanation/comparison.md
      - explanation/inner-tier.md
      - explanation/labels.md
      - explanation/drafts.md
      - explanation/weights.md
      - explanation/evidence-of-work.md
      - explanation/communication.md
      - security.md
      - explanation/privacy.md
      - explanation/outside-weights.md
      - explanation/threat-model.md
      - explanation/votes.md
      - explanation/node-trust.md
      - explanation/sandboxing.md
      - explanation/durability.md
      - explanation/audit-log.md
      - adr/README.md
  - Contributing:
      - contributing/index.md
      - contributing/walkthrough.md
      - contributing/common-changes.md
      - contributing/upgrading-nvflare.md
      - contributing/upgrading-flower.md
