"""What stands on the parts of the Dynamo paper. Those parts import nothing from here."""
