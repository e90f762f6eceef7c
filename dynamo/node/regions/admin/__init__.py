"""What operators change in regions and shares, and what they are told of them."""
