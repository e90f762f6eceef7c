"""Is there one order of the operations that explains what the clients saw?"""
