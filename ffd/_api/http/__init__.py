"""The HTTP server, its routes and their OpenAPI description."""
