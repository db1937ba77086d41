"""Transfer files and directories through the blob store."""
