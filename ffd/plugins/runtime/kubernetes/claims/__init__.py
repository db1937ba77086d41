"""Request a pod's devices through dynamic resource allocation (DRA).

claim_templates   the ResourceClaimTemplates that request devices, with their CEL selectors
quota             the check of a gang's claims against ResourceQuotas
compute_domains   NVLink between nodes
requests          what these add to the creation of a gang's pods
"""
