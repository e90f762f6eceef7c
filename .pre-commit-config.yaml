repos:
  - repo: local
    hooks:
      - id: lint
        name: format, lint, import contracts and types
        entry: .ci/lint
        language: script
        files: \.(py|md|toml|importlinter)$
        pass_filenames: false
