"""One request for ``/info`` serves all feature checks of a deploy."""

FILE = """
x-swarmd: {ship-files: true}
services:
  migrate: {image: app, volumes: ["./app.conf:/app.conf:ro"]}
  web:
    image: app
    secrets: [db]
    environment: {PASSWORD: '{{secret "db"}}'}
    depends_on: {migrate: {condition: service_completed_successfully}}
secrets: {db: {file: ./app.conf}}
"""


def test_shipped_files_migrations_and_secret_variables_share_a_lookup(api, run, tmp_path):
    (tmp_path / "app.conf").write_text("setting")
    (tmp_path / "compose.yaml").write_text(FILE)
    api.answer("GET /info", {"Swarm": {"Cluster": {"SwarmdFeatures": ["jobs", "protection"]}}})
    for path in ("services", "networks", "secrets", "configs"):
        api.answer(f"GET /{path}", [])
    file = str(tmp_path / "compose.yaml")
    code, out, err = run("stack", "plan", "--resolve-image", "never", "-c", file, "shop")
    assert (code, "shop_migrate" in out) == (0, True), err
    assert [one.path for one in api.requests].count("/info") == 1
