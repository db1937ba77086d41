"""The operations that the gRPC and HTTP servers share, with one module for each feature."""
