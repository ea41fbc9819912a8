"""Loading a checkpoint from a volume, beside Run:ai's streamer on MinIO."""
