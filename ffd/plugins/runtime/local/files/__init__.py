"""Create, read and delete the files of local replicas. Start with `directories`."""
