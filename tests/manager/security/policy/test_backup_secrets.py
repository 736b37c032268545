"""A ``deploy`` credential learns nothing about backups, and cannot get their secrets."""

from common.model.backup import CONFIG_ID, BackupConfig, BackupSpec
from tests.support.two_stacks import deployer, spec


async def test_no_grant_covers_the_secrets_of_backups(swarm):
    swarm.caller, secret_id = deployer("--allow-secret shop_secret"), swarm.ids["shop_secret"]
    file = {"Name": "key", "UID": "0", "GID": "0", "Mode": 0o444}
    mounts = {"Secrets": [{"SecretID": secret_id, "SecretName": "shop_secret", "File": file}]}
    assert (await swarm.create(spec("shop_before", container=mounts)))[0] == 201
    settings = BackupSpec(repository="/backups", password_secret_id=secret_id)
    await swarm.root.add(
        BackupConfig(id=CONFIG_ID, spec=settings, check_error="volume billing_data")
    )

    status, message = await swarm.create(spec("shop_after", container=mounts))

    assert (status, "the secret shop_secret, which backups use" in message) == (403, True)
    assert "billing_data" not in str(await swarm.call("GET", "/swarmd/problems"))
    assert "backup-damaged" in str(await swarm.root.get("/swarmd/problems"))
    warnings = (await swarm.root.get("/swarmd/backups/config"))["Warnings"]
    assert "secret shop_secret is readable on the nodes that run shop_before" in warnings
