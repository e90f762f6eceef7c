"""Features built on top of the Dynamo paper's core. That core imports nothing from here."""
