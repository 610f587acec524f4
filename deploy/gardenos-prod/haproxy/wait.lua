-- Holds a new connection for up to 10 s, until there is a primary. An ACL with WAIT_END would always wait the whole time.
core.register_action("wait", { "tcp-req" }, function(txn)
    for _ = 1, 100 do
        if txn.f:nbsrv("current_primary") > 0 then return end
        core.msleep(100)
    end
end)
