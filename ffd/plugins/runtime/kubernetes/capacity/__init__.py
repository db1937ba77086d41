"""Wait for ResourceQuotas, and request more nodes."""
