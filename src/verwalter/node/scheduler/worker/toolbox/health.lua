-- The health of one role on one node. A node is `state` itself or an entry of `state.peers`.
--
-- Until a node's report has reached the leader, only its totals over all roles are known, which these functions then fall back to.
local health = {}

-- Returns whether the node has applied the newest schedule for this role.
function health.is_applied(node, role)
    if node.applied then return true end
    return node.unapplied_roles ~= nil and not node.unapplied_roles[role]
end

-- Returns the number of errors of the role on the node. `roles` is a table with the names of all roles as keys.
function health.errors(node, role, roles)
    if not node.role_errors then return node.errors or 0 end
    local count = node.role_errors[role] or 0
    if (node.instances or {})[role] then return count end
    -- The role may run in a sandbox with a different name, so sandboxes that match no role count for it.
    for name, errors in pairs(node.role_errors) do
        if name ~= role and not roles[name] and (node.instances or {})[name] then count = count + errors end
    end
    return count
end

return health
