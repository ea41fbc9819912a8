"""What all gateways share: their settings, their clients and the life of their process."""
