from importlib import import_module

from chaos.aliases import ALIASES


def test_every_name_of_the_first_release_imports_the_module_itself():
    for alias, name in ALIASES.items():
        assert import_module(alias) is import_module(name)


def test_names_are_imported_from_an_alias():
    from chaos.recording import Recording

    from chaos import lab
    from chaos.model import recording

    assert Recording is recording.Recording
    assert lab.__name__ == "chaos.trial.cluster"
