"""A usage error does not repeat a secret."""


def test_a_command_that_lacks_its_quotes_is_repeated_without_its_password(cli):
    ran = cli("certify -- python shop.py --password zQ9")
    assert (ran.code, "shop.py --password [hidden]" in ran.err) == (2, True), ran.err
