"""Copy a task's inputs and artifacts from and to S3, Google Cloud Storage and Azure Blob Storage."""
