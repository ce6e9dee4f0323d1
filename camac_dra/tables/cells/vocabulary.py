"""Lists of words that occur in column headings, grouped by topic, such as "money" or "place".

The lists help to infer the role of a column. The values in a column can show that it is a key, a sum, a
counter or part of a date. However, values alone cannot distinguish a temperature from an electrical load, so
the words in the heading are needed too.

The listed words are in lower case and have no accents. In a listed word, ``*`` matches any letters. A listed
word also matches two adjacent words of a heading: "checkin" matches "check in".
"""

# Resources that a job holds from start to end.
_HELD = """*cpu *cpus *gpu *gpus tpu tpus core cores millicores processors procs tasks ntasks workers nodes
    nnodes slots mem *memory *mem ram rss resources machines servers instances replicas pods licen*es seats
    kerne knoten grafikkarten rooms beds betten* camas lits leitos letti"""
_PIECES = """quantit* quantidad* qty qtd qte qtde qta cantidad* cantitate* kuantitas *menge* ilosc* sztuk*
    mnozstv* mennyiseg* kolicina hoeveelheid jumlah adet miktar* количество кількість sold vendu*
    vendid* verkauft* absatz units unidades stuck pieces *数量"""
_SALES = "sales ventas ventes vendas vendite sprzedaz продажи *销量* *売上*"
_CONSUMPTION = """consum* conso consomm* *verbrauch* *verbruik* forbrug* forbruk*
    *kulutus *forbrukning* zuzycie spotreba
    tarbimine tuketim* fogyasztas potrosnja poraba konsumsi pemakaian потреблен* споживання"""
# Consumed quantities, whose rows are added up.
_CONSUMED = f"""{_PIECES} {_SALES} *kwh *mwh gwh wh m3 therms ccf btu kbtu gj mj liters litres liter litros
    gallons gal tonnes tons kg anzahl aantal antal items orders pedidos commandes tokens images *bytes *bits
    ibyt obyt packets pkts pageviews views hits clicks calls llamadas appels anrufe chamadas trips rides
    rentals fahrten viajes viagens trajets journeys *visits visitas visites visitors visiteurs visitantes
    besucher* bezoekers passengers pax pasajeros passageiros passagers voyageurs *fahrgaste ridership riders
    boardings ons montees entries validations arrivals attendance* attendances admissions ingresos passages
    births claims cases incidents contacts chats messages queries invocations deliveries shipments parcels
    pallets meals covers appointments referrals consultations reservations downloads logins atendimentos
    consultas atenciones flights tickets transactions bookings loans checkouts footfall {_CONSUMPTION}
    расход *件数 *人数 *度數 *用量* *用水* *电量* *使用量* *사용량*"""
# Instantaneous levels, whose rows are averaged.
_GAUGE = """occup* ocupa* *belegt* *belegung* auslastung bezet* inuse busy running pending queued util utili*
    census inpatients hospitali* icu *load loads *netzlast carga* kw mw gw w watt watts power *leistung
    potencia puissance potenza vermogen bandwidth throughput *bps qps rps connections *负荷* *需要* *수요*"""
_USED = """usage *usage used use uso demand* *bedarf* nachfrage energ* *energy electric* elec electricite
    strom stroom water wasser agua eau gas gaz fuel steam heat heating cooling volume volumen traffic trafic
    trafico *verkehr* flow flujo flux debit inflow intensidad count counts cnt *zahlung comptage*
    frequentation requests jobs sessions users usuarios customers clientes guests people persons personas
    personen patients pacientes patienten vehicles vehiculos vehicules cars bikes bicycles cyclists
    pedestrians devices disk storage network net rx tx gb mb gib mib kb tb kib *kb levering onpeak offpeak
    afname offtake bezug import *患者*"""

WORDS = {
    # Columns of numbers
    "held": _HELD,
    "consumed": _CONSUMED,
    "gauge": _GAUGE,
    "quantity": f"{_HELD} {_CONSUMED} {_GAUGE} {_USED}",
    "value": """value values val valor valeur valore wert waarde varde wartosc значение y n amount amounts
        reading* stand total totals actual*""",
    "pieces": _PIECES,
    "count": "anzahl aantal antal quantit* quantidad* qty cantidad* menge units stuck",
    "sales": _SALES,
    # Explicit words for demand or usage, as opposed to words that only name a unit or an object.
    "core": f"""{_HELD} sold vendu* vendid* demand* *bedarf* {_CONSUMPTION}
        usage used use *load netzlast request* offered occup* ocupa* *belegt* *belegung* bezet* inuse util*
        electric* gas water""",
    "energy": "*kwh *mwh",
    "number of": "number num no nr nb nbr n nombre numero",
    "money": """*cost* *kosten coste* cout* custo custos revenue* *umsatz* omzet turnover ingreso receita ca
        spend spent charges fare fee fees bill billed billing paid payment money montant importe monto betrag
        bedrag kwota gmv usd eur gbp chf inr $ € £ totalprice totalamount usagecharge energycharge
        demandcharge *金額* *金额*""",
    "counter": """*kwh wh mwh m3 count counter reading* *meter* index cumul* today yield *stand* compteur
        contador""",
    "taken": "used inuse occupied usage *belegt* ocupad* occupe*",
    "spare": "free *frei frei* avail* libre* livre* disponib* vrij* vacant empty idle remaining unused",
    "limit": """*capacit* capacid* kapazitat* capaciteit limit* *limit quota max *max maximum minimum
        threshold target budget reorder""",
    # Quantities that rank below a plain one, such as forecasts and stock levels.
    "secondary": """todate forecast* predict* pred yhat prevision* prognos* expected planned projected
        estimate residual* lag rolling prev previous std sd stddev diff delta change growth cumul* ytd return*
        export* feedin terug* inject* einspeis* generat*ion prod produced production produccion solar pv
        reactive apparent kvar* kva kvah saving* saved loss* co2 carbon emission* ghg stock inventory onhand
        lost missed abandon* cancel* answered refused rejected handled resolved failed error* restart*
        discharge* deaths exits offs alight* descentes cache* swap buff* maintenance reporting reporters
        respondents coverage *去年* *同期* *前年*""",
    # Context such as prices and weather, which overrides the other words of a heading.
    "context": """price* *price *preis* precio* preco* prix prijs prezzo cena цена unitcost costper
        mrp voltage volt* *spannung* tension amps ampere* intensity corriente frequency hz *temp temp*
        *temperat* tmax tmin tavg oat celsius fahrenheit ° hdd cdd humid* hum rh *feucht* humed* umid* *dew*
        *precip* prcp rainfall niederschlag* press pressure presion visibility *radiation irradia* rad ghi
        windspeed weather* score rating satisfaction csat discount* descuento desconto remise rabat* profit*
        lucro margin marge gewinn tax vat tip tips tolls surcharge promo* marketing distance dist miles km
        mileage odometer speed *geschwindigkeit* vitesse velocid* age edad alter birth soc efficiency factor
        priority rank level stretch population pob elevation altitude sqft weight unemployment cpi gdp
        bedturnover specialday specialrequests specialoffer specialevent
        holiday* capita percapita perhead perperson *人均* *温度* *气温* *기온*""",
    "statistic": "avg ave average mean median peak sum",
    "share": "rate ratio share pct perc percent* % anteil taux tasa taxa wind* rain* snow* cloud* sun* *率",
    "length": """*time timelimit timeraw duration dur *dauer* duree duracion duracao durata duur elapsed
        latency wait* delay los stay tiempo temps *laufzeit*""",
    "unit of time": """s sec secs second* sek* ms msec* millisecond* mins minute* minuto* h hrs hours horas
        stunden days dias nights""",
    "run": """run runtime elapsed exec* wall* duration dur *dauer* duree duracion duracao durata duur los stay
        *talk* handl* *laufzeit*""",
    "waiting": "wait* delay queue* latency response answer idle turnaround lead inactiv*",
    "code": """id ids uid gid pid uuid key code cod codigo sk pk zip* postal postcode plz cep fips phone lat
        latitud* lon lng long longitud* coord* version port *port sport dport protocol ean idx index
        geometry geom unnamed""",
    "record": "order line invoice serial session transaction job ticket item",
    "total": "*total total* totaal sum summe gesamt* aggregate overall all итого 合计 合計",
    "asked": "req request* asked wanted demand* ordered",
    "got": "alloc* deliver* grant* use used usage served admitted received actual",
    # Columns of names; plurals match too.
    "who": """who agent assignee assignedto employee operator driver member user username team account
        subaccount customer client tenant group site station host hostname node pod container namespace
        project owner warehouse store shop branch outlet restaurant hotel facility plant factory venue entity
        sensor counter detector junction household house home building ward hospital clinic room device
        machine server vm instance meter queue partition department dept company organi* org app application
        subscription garage lot carpark parking charger route school library sa srcaddr cp lclid mpan nmi
        uniqueid series *anlage standort *kunde nutzer filiale abteilung raum *stelle parkhaus *zahler borne
        magasin salle ligne gare compteur usuario cliente tienda sucursal estacion loja filial estacao negozio
        klant winkel sklep cabang toko clinician doctor physician магазин""",
    "place": """area region zone borough district city state country county province location place center
        centre *land *bezirk stadt ort ville commune ciudad provincia comunidad zona cidade regiao regione
        locatie miasto""",
    "what": """class brand resource ressource recurso type kind category sku product item article service
        metric measure indicator variable commodity fuel was art *produkt* artikel produit producto produto
        prodotto articulo categorie *kategori* categoria tipo typ productline""",
    "unit": "unit uom einheit eenheid unite unidad unidade",
    # Attributes of a row, a person or a day.
    "about": """chargecategory pricing is has missing *status estado flag quality valid* reason phase result
        outcome estimated gender sex race age weather* wetter clima meteo condition season* holiday*
        *feiertag* festivo weekday weekend workingday daytype dayof event promo* payment currency priority
        severity sentiment comment note remark title address url email tariff* tarif peak shift period version
        color colour mode method""",
    "person": "subscriber customer user client member patient passenger",
    "name": "full name names nom nombre nome naam label description",
    "type": "class type kind art tipo typ",
    # Columns of times
    "year": "year yr yyyy jahr annee ano anno anio jaar rok ar год 年",
    "month": "month mnth mo mm monat mois mes mese maand miesiac месяц 月",
    "quarter": "quarter qtr quartal trimestre",
    "week": "week wk woche semaine semana settimana",
    "day": "day dd dom tag jour dia giorno dag dzien день 日",
    "hour": """hour hr hh he stunde uhrzeit heure hora ora uur godzina час time zeit period interval slot 時
        시간""",
    "minute": "minute min minuto",
    "time": """*time timestamp ts t date datum fecha data zeit* tiempo temps step timestep tick when epoch
        period""",
    "start": """*start* begin* from von van vanaf debut inicio submit* submission creat* arriv* admi* pickup
        checkin plugin connect connected connection open* in entry origin* src source""",
    "launch": "running dispatch* launch*",
    "end": """end* stop* finish* done until till to tot complet* *disconnect* depart departs departed
        departing departure* left leave out checkout plugout unplug* dropoff discharge* exit close* release*
        delet* terminat* return* bis *ende fin fine fim hasta dest* destino dst""",
    "aside": """*birth* dob updat* modif* due expir* billing booking booked reserv* signup regist* ship*
        estimat* required promised deadline""",
    "purchase": "order ordered purchase* invoice sale",
}
