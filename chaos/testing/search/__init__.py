"""The fault search: finds faults that make an application's test fail, and reports them."""
