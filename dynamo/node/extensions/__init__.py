"""Parts of the store that go beyond the Dynamo paper. The paper's parts do not import them."""
