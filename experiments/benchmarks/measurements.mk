# The command behind each measurement in docs/results.md; `make measurements` runs them all.
# At the end, it lists missed targets, skipped parts, and training runs that were cut short.
# Each writes NAME.txt and NAME.json, and some a chart.
# A measurement is done once its NAME.txt is in OUT, so a second call resumes. Delete the file to repeat it.

PYTHON ?= python
OUT ?= runs/measurements
$(if $(word 2,$(OUT)),$(error OUT must not contain spaces))
# A folder with Alibaba's cluster trace adds the published cluster to `cloud`; see scenarios/cloud.py.
OPENB ?=
# Paths of job logs for `whole_jobs`; without them it generates one.
JOB_LOGS ?=
# A folder with the four logs of `holding`; see holding.py.
HOLDING_LOGS ?=
# A folder with further price series for `prices`; see prices.py.
PRICES ?=
# A folder with the factories' orders and the flexible shops for `order_book`; see order_book.py.
ORDER_BOOKS ?=
# An interpreter that has PyJobShop adds CP-SAT to `schedule`; see schedule.py.
PYJOBSHOP ?=
# An interpreter that has BenchMARL adds its MAPPO to `third_party`; see third_party.py.
BENCHMARL ?=
# A checkout of another release adds its speed to `neighbours`.
RELEASE ?=

# These measure results, not time, and run two at a time.
shared := continuing holding online_memory memory rllib_learning smart_grid cloud iot edge default_ppo default_market market manufacturing supply_chain cloud_rllib edge_rllib iot_rllib manufacturing_rllib smart_grid_rllib supply_chain_rllib planning enough consensus fast dqn policy_gradient evolution sac
# These measure time, so they run one at a time.
alone := talking_shop neighbours job_shop order_book schedule third_party simulators simple_spread time_to_report time_to_quality learner patience policies prices rllib_speed tables whole_jobs plan_price holding_live running_shop year_wide year_long messaging overhead sizes chaos user_agents cluster scaling learners shop_training many_workers days miscounts eviction namespaces cgroups

talking_shop := talking_shop.py --output $(OUT)/talking_shop
neighbours := neighbours.py --output $(OUT)/neighbours $(if $(RELEASE),--release "$(RELEASE)")
job_shop := job_shop.py --output $(OUT)/job_shop
order_book := order_book.py --output $(OUT)/order_book $(if $(ORDER_BOOKS),--books "$(ORDER_BOOKS)")
schedule := schedule.py --output $(OUT)/schedule $(if $(ORDER_BOOKS),--books "$(ORDER_BOOKS)") $(if $(PYJOBSHOP),--cp_sat "$(PYJOBSHOP)")
prices := prices.py --output $(OUT)/prices $(if $(PRICES),--data "$(PRICES)")
online_memory := online_learning.py
market := learning.py --config market --seeds 3
consensus := learning.py --config consensus --seeds 3 --heuristics greedy
fast := learning.py --config fast --seeds 3 --heuristics nearest_level proportional
dqn := learning.py --config dqn --seeds 3 --heuristics nearest_level proportional
policy_gradient := learning.py --config policy_gradient --seeds 3 --heuristics nearest_level proportional
evolution := learning.py --config evolution --seeds 3 --heuristics nearest_level proportional
sac := learning.py --config sac --seeds 3 --heuristics nearest_level proportional
cloud := scenarios/cloud.py $(if $(OPENB),"$(OPENB)") --picture $(OUT)/cloud.png
default_ppo := scenarios/default.py --config fast
default_market := scenarios/default.py --config market
edge := scenarios/edge.py --picture $(OUT)/edge.png
iot := scenarios/iot.py --picture $(OUT)/iot.png
manufacturing := scenarios/manufacturing.py --picture $(OUT)/manufacturing.png
smart_grid := scenarios/smart_grid.py --picture $(OUT)/smart_grid.png
supply_chain := scenarios/supply_chain.py --picture $(OUT)/supply_chain.png
cloud_rllib := scenarios/cloud.py --training.trainer rllib
edge_rllib := scenarios/edge.py --small --training.trainer rllib
iot_rllib := scenarios/iot.py --small --training.trainer rllib
manufacturing_rllib := scenarios/manufacturing.py --small --training.trainer rllib
smart_grid_rllib := scenarios/smart_grid.py --small --training.trainer rllib
supply_chain_rllib := scenarios/supply_chain.py --small --training.trainer rllib
rllib_learning := rllib.py --only learning
rllib_speed := rllib.py --only speed
enough := planning.py --enough gpu_teams
planning := planning.py
third_party := third_party.py --output $(OUT)/third_party $(if $(BENCHMARL),--benchmarl "$(BENCHMARL)")
simulators := simulator_examples.py --output $(OUT)/simulators
simple_spread := simple_spread.py
year_wide := planning.py --year wide
year_long := planning.py --year long
tables := tables.py
whole_jobs := whole_jobs.py $(JOB_LOGS)
holding := holding.py $(if $(HOLDING_LOGS),--logs "$(HOLDING_LOGS)")
holding_live := holding_live.py
running_shop := running_shop.py
plan_price := whole_jobs.py --holding $(JOB_LOGS)
messaging := messaging.py
cluster := cluster.py
scaling := scaling.py
learners := learners.py
shop_training := shop_training.py
many_workers := many_workers.py
time_to_report := time_to_report.py
time_to_quality := time_to_quality.py
learner := learner.py
patience := patience.py
policies := policies.py
memory := deployment.py --only memory
overhead := deployment.py --only overhead
sizes := deployment.py --only sizes
chaos := deployment.py --only chaos
user_agents := user_agents.py
continuing := continuing.py
days := plants.py --only days
miscounts := plants.py --only miscounts --seeds 1 4
eviction := plants.py --only eviction --seeds 1 4
namespaces := plants.py --only namespaces
cgroups := plants.py --only cgroups --seeds 1 10

.PHONY: all shared alone
all:
	@$(MAKE) -f $(firstword $(MAKEFILE_LIST)) -k -j2 shared; failed=$$?; \
	$(MAKE) -f $(firstword $(MAKEFILE_LIST)) -k -j1 alone || failed=$$?; \
	$(PYTHON) experiments/plot_comparison.py $(OUT)/market.json $(OUT)/default_problem.png || failed=$$?; \
	grep -iE 'missed|not run|: out of time' $(OUT)/*.txt; exit $$failed
shared: $(shared:%=$(OUT)/%.txt)
alone: $(alone:%=$(OUT)/%.txt)

$(OUT)/%.txt:
	@mkdir -p $(OUT); begun=$$(date +%s); \
	$(PYTHON) experiments/benchmarks/$($*) --json $(OUT)/$*.json > $@.part 2>&1 \
		|| { echo "$*: failed, see $@.part" >&2; exit 1; }; \
	mv $@.part $@; echo "$*: $$(($$(date +%s) - begun)) s, $@"
