-- A wrk script that reads or writes the same keys as `redis-benchmark -r 10000 -d 100`:
--
--     wrk -t1 -c64 -d5s -s loadtest/benchmarks/http.lua http://localhost:8081 -- set
--
-- The last argument is `get` or `set` for the simple API, or `v1-get` or `v1-set`.

local requests = {}

function init(args)
  local value = string.rep("x", 100)
  for i = 1, 10000 do
    local key = string.format("key:%012d", i - 1)
    local path = "/v1/keyspaces/default/keys/" .. key
    local body = string.format('{"key":"%s","value":"%s"}', key, value)
    requests[i] = ({
      ["get"] = wrk.format("GET", "/api/get?key=" .. key),
      ["set"] = wrk.format("POST", "/api/set", { ["Content-Type"] = "application/json" }, body),
      ["v1-get"] = wrk.format("GET", path),
      ["v1-set"] = wrk.format("PUT", path, nil, value),
    })[args[1]]
  end
end

function request()
  return requests[math.random(#requests)]
end
