"""Global parameters in the HTTP API."""


def test_the_cluster_name_is_listed_only_while_it_is_set(api):
    def is_listed():
        return any(each["name"] == "cluster_name" for each in api.get("/global-parameters"))

    default = api.get("/cluster-name")
    assert not is_listed()
    assert api("PUT", "/global-parameters/cluster_name", {"value": "shop"}).status == 201
    assert is_listed()
    assert api("DELETE", "/global-parameters/cluster_name").status == 204
    assert not is_listed()
    assert api("DELETE", "/global-parameters/cluster_name").status == 404
    assert api.get("/cluster-name") == default
