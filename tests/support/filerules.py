"""Check a rule against many files in one test case."""

import pytest


def for_each_file(paths):
    """Turn a check of one file into a test that reports every file that breaks the rule."""

    def decorate(check):
        def test():
            assert paths, "the rule applies to no file"
            failures = []
            for path in paths:
                try:
                    check(path)
                except AssertionError as error:
                    failures.append(f"{path}: {error}")
            if failures:
                pytest.fail("\n".join(failures), pytrace=False)

        return test

    return decorate
