"""Copy a task's inputs and artifacts from and to S3."""
